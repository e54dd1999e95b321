//! Rebuilds one shard in this process, from its file and its log. The log cannot be sent to the target instead, because
//! keys would expire there too early, a flush would remove the keys of other shards, and the slots may differ.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::Arc;

use holdfast_cluster_transactions::{OpenRecords, Record};
use holdfast_config::{Config, Param};
use holdfast_engine::Engine;
use holdfast_engine::apply::{self, Applier};
use holdfast_engine::rows::RowOwner;
use holdfast_persistence::loading::{LoadOptions, LoadProgress, load_stream};
use holdfast_persistence::snapshots::{self, HeaderOptions, Purpose, SnapshotPoint};
use holdfast_persistence::{DiskOptions, Persistence};
use holdfast_storage::snapshot::WalkProgress;

use super::log::{self, LogItem, LogParser};
use super::plan::RestorePlan;
use crate::archive::chain::Chain;
use crate::archive::segment::Definitions;
use crate::catalog::BackupManifest;
use crate::error::{Result, failed};
use crate::tool::{ServerParts, Source};

/// The data of one shard at the cut.
pub struct RebuiltShard {
    data: Arc<Persistence>,
    /// The definitions in the shard's file, if the backup has one.
    pub base_definitions: Option<Definitions>,
}

impl RebuiltShard {
    pub fn new(
        source: &Source,
        manifest: &BackupManifest,
        plan: &RestorePlan,
        chain: &Chain,
        server: &ServerParts,
    ) -> Result<Self> {
        let (shard, config) = (chain.base.shard, Config::default());
        config
            .store(Param::Databases, &[plan.databases.to_string().as_bytes()])
            .map_err(failed)?;
        config.store(Param::Rdbcompression, &[b"no"]).map_err(failed)?;
        // Without the receiver of garbage, values are freed at once.
        let (engine, _) = Engine::new(config, 1);
        let mut base_definitions = None;
        if let Some(file) = manifest.file_of(shard) {
            let options = LoadOptions {
                keep_expired: true,
                ..LoadOptions::new(&engine)
            };
            let progress = LoadProgress::new(engine.now_ms(), file.bytes);
            source.folder(manifest)?.read(file, |content| {
                let loaded = load_stream(content, &engine.keyspace, &options, &progress).map_err(failed)?;
                base_definitions = Some(Definitions {
                    libraries: loaded.functions.into_iter().map(Into::into).collect(),
                    indexes: loaded.definitions.into(),
                });
                Ok(())
            })?;
        }
        let row = engine.rows.of(RowOwner::Loader);
        let mut applier = Applier::new(&engine, &server.commands, row, apply::Source::Replay);
        let mut open = OpenRecords::default();
        log::read(
            source,
            chain,
            plan.cut.shards[&shard].offset,
            "Replaying",
            |item| apply(&mut applier, &mut open, item),
        )?;
        for record in std::mem::take(&mut open).iter() {
            if let Record::Prepared { id, grant, work } = record
                && plan.cut.is_decided(*id, shard, grant)
            {
                for (db, commands) in (server.prepared_commands)(&work.commands).map_err(failed)? {
                    LogParser::new(db, 0)
                        .parse(&commands, &mut |item| apply(&mut applier, &mut open, item))?;
                }
            }
        }
        Ok(Self {
            data: Persistence::new(&engine, server.commands.clone(), DiskOptions::default()),
            base_definitions,
        })
    }

    /// Passes the data to `consume` as an RDB file.
    pub fn read(&self, consume: impl FnOnce(&mut dyn Read) -> Result<()>) -> Result<()> {
        let claim = self
            .data
            .snapshots
            .claim(Purpose::Backup)
            .expect("no other thread uses this data");
        let point = snapshots::cut(&self.data, &claim, HeaderOptions::default()).map_err(failed)?;
        consume(&mut SnapshotReader {
            point,
            pending: VecDeque::new(),
            is_done: false,
        })
    }
}

fn apply(applier: &mut Applier, open: &mut OpenRecords, item: LogItem<'_>) -> Result<()> {
    match item {
        LogItem::Write(db, _, frame) => applier
            .select(db)
            .and_then(|()| applier.command(frame, &[]))
            .map_err(failed)?,
        LogItem::End(_, Some(record)) => open.apply(record),
        LogItem::End(_, None) | LogItem::Piece(..) => {}
    }
    Ok(())
}

struct SnapshotReader<'a> {
    point: SnapshotPoint<'a>,
    pending: VecDeque<u8>,
    is_done: bool,
}

impl Read for SnapshotReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let SnapshotPoint { walker, file, .. } = &mut self.point;
        while self.pending.is_empty() && !self.is_done {
            self.is_done = walker.step(file).map_err(io::Error::other)? == WalkProgress::Done;
            match self.is_done {
                true => file.finish_into(|bytes| self.pending.write_all(bytes))?,
                false => file.drain(|bytes| self.pending.write_all(bytes))?,
            }
        }
        self.pending.read(buffer)
    }
}
