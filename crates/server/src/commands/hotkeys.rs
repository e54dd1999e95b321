//! HOTKEYS: <https://redis.io/commands/hotkeys>. Counting is implemented in [`holdfast_engine::observe::hot_keys`].

mod options;

use holdfast_cluster_state::SLOTS;
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Scope, Spec};
use holdfast_engine::observe::cpu_ms;
use holdfast_engine::observe::hot_keys::{Report, Request};
use holdfast_engine::session::Flow;
use holdfast_resp::Reply;

use super::{Call, ServerCommand, ServerError, ServerResult, help};
use crate::commands::Action;
use crate::server::Server;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[
    &HOTKEYS,
    &HOTKEYS_GET,
    &HOTKEYS_HELP,
    &HOTKEYS_RESET,
    &HOTKEYS_START,
    &HOTKEYS_STOP,
];

const HOTKEYS: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hotkeys",
        arity: -2,
        group: CommandGroup::Server,
        since: "8.6.0",
        summary: "Groups the subcommands that track hot keys.",
        complexity: "Depends on the subcommand",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Container,
};

const HOTKEYS_GET: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hotkeys|get",
        arity: 2,
        scope: Scope::OneNode,
        flags: flags!(Flags: ADMIN, NOSCRIPT),
        group: CommandGroup::Server,
        since: "8.6.0",
        summary: "Returns the hot keys found so far.",
        complexity: "O(K), K: keys that were asked for",
        tips: &[
            "nondeterministic_output",
            "request_policy:special",
            "response_policy:special",
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(get),
};

const HOTKEYS_HELP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hotkeys|help",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Server,
        since: "8.6.0",
        summary: "Lists the subcommands of HOTKEYS.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        help(
            call,
            "HOTKEYS",
            &[
                ("GET", "Return the results so far."),
                ("RESET", "Discard the results."),
                (
                    "START METRICS <count> [CPU] [NET] [COUNT <k>] [DURATION <seconds>] [SAMPLE <ratio>] [SLOTS <count> <slot> ...]",
                    "Start tracking the keys that take most time (CPU) or bytes (NET).",
                ),
                ("STOP", "Stop tracking and keep the results."),
            ],
        )
    }),
};

const HOTKEYS_RESET: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hotkeys|reset",
        arity: 2,
        scope: Scope::OneNode,
        flags: flags!(Flags: ADMIN, NOSCRIPT),
        group: CommandGroup::Server,
        since: "8.6.0",
        summary: "Discards the hot key results.",
        complexity: "O(1)",
        tips: &["request_policy:special"],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        if !call.server.engine.observe.hot_keys.reset(cpu_ms()) {
            return Err(ServerError::new(
                "ERR hotkey tracking session in progress, stop tracking first",
            ));
        }
        call.ok()
    }),
};

const HOTKEYS_START: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hotkeys|start",
        arity: -2,
        scope: Scope::OneNode,
        flags: flags!(Flags: ADMIN, NOSCRIPT),
        group: CommandGroup::Server,
        since: "8.6.0",
        summary: "Starts tracking hot keys.",
        complexity: "O(1); from then on each command costs a little more",
        tips: &["request_policy:special"],
        args: &[
            Arg::block(
                "metrics",
                &[
                    Arg::integer("count"),
                    Arg::word("cpu", "CPU").opt(),
                    Arg::word("net", "NET").opt(),
                ],
            )
            .token("METRICS"),
            Arg::integer("k").token("COUNT").opt(),
            Arg::integer("duration").token("DURATION").opt(),
            Arg::integer("ratio").token("SAMPLE").opt(),
            Arg::block("slots", &[Arg::integer("count"), Arg::integer("slot").multi()])
                .token("SLOTS")
                .opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(start),
};

const HOTKEYS_STOP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hotkeys|stop",
        arity: 2,
        scope: Scope::OneNode,
        flags: flags!(Flags: ADMIN, NOSCRIPT),
        group: CommandGroup::Server,
        since: "8.6.0",
        summary: "Stops tracking hot keys.",
        complexity: "O(1)",
        tips: &["request_policy:special"],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        let observe = &call.server.engine.observe;
        if !observe.hot_keys.stop(cpu_ms()) {
            call.w.reply.null();
            return Ok(Flow::Continue);
        }
        observe.changed();
        call.w.refresh();
        call.ok()
    }),
};

fn start(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let request = options::parse(args, call.server.cluster.get().is_some())?;
    let local = local_slots(call.server);
    if let Some(slot) = request
        .slots
        .iter()
        .find(|slot| local.binary_search(slot).is_err())
    {
        return Err(ServerError(format!("ERR slot {slot} not handled by this node")));
    }
    let observe = &call.server.engine.observe;
    if !observe.hot_keys.start(request, call.w.now_ms, cpu_ms()) {
        return Err(ServerError::new(
            "ERR hotkey tracking session already in progress",
        ));
    }
    observe.changed();
    call.w.refresh();
    call.ok()
}

/// Returns the slots that this node serves, in ascending order. A standalone server serves all slots.
fn local_slots(server: &Server) -> Vec<u16> {
    let view = server.cluster.get().map(|cluster| cluster.view());
    (0..SLOTS)
        .filter(|slot| view.as_ref().is_none_or(|view| view.group_owns(*slot)))
        .collect()
}

fn get(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    match call.server.engine.observe.hot_keys.report(cpu_ms()) {
        None => call.w.reply.null(),
        Some(report) => {
            call.w.reply.array(1);
            write(&mut call.w.reply, &report, &local_slots(call.server));
        }
    }
    Ok(Flow::Continue)
}

/// Writes sorted slots as ranges. A range is `[first, last]`, or `[slot]` for a single slot.
fn write_ranges(reply: &mut Reply, slots: &[u16]) {
    let ranges: Vec<_> = slots.chunk_by(|a, b| a + 1 == *b).collect();
    reply.array(ranges.len());
    for range in ranges {
        reply.array(range.len().min(2));
        reply.int(range[0].into());
        if let [_, .., last] = *range {
            reply.int(last.into());
        }
    }
}

fn write(reply: &mut Reply, report: &Report, local_slots: &[u16]) {
    let Request {
        cpu,
        net,
        sample,
        slots,
        ..
    } = &report.request;
    let map = reply.defer();
    let mut pairs = 0;
    let mut int = |reply: &mut Reply, name: &str, value: u64| {
        reply.bulk(name.as_bytes());
        reply.int(value as i64);
        pairs += 1;
    };
    int(reply, "tracking-active", u64::from(report.active));
    int(reply, "sample-ratio", *sample);
    reply.bulk(b"selected-slots");
    write_ranges(reply, if slots.is_empty() { local_slots } else { slots });
    if !slots.is_empty() {
        if *sample > 1 {
            int(
                reply,
                "sampled-commands-selected-slots-us",
                report.sampled.nanos / 1000,
            );
        }
        int(
            reply,
            "all-commands-selected-slots-us",
            report.selected.nanos / 1000,
        );
    }
    int(reply, "all-commands-all-slots-us", report.all.nanos / 1000);
    if !slots.is_empty() {
        if *sample > 1 {
            int(
                reply,
                "net-bytes-sampled-commands-selected-slots",
                report.sampled.bytes,
            );
        }
        int(
            reply,
            "net-bytes-all-commands-selected-slots",
            report.selected.bytes,
        );
    }
    int(reply, "net-bytes-all-commands-all-slots", report.all.bytes);
    int(
        reply,
        "collection-start-time-unix-ms",
        report.began_ms.max(0) as u64,
    );
    int(
        reply,
        "collection-duration-ms",
        report.duration.as_millis() as u64,
    );
    if *cpu {
        int(reply, "total-cpu-time-user-ms", report.cpu_ms.0);
        int(reply, "total-cpu-time-sys-ms", report.cpu_ms.1);
    }
    if *net {
        int(reply, "total-net-bytes", report.all.bytes);
    }
    let mut lists = 1; // starts at 1 for the `selected-slots` list
    for (wanted, name, keys, unit) in [
        (*cpu, "by-cpu-time-us", &report.by_cpu, 1000),
        (*net, "by-net-bytes", &report.by_net, 1),
    ] {
        if wanted {
            reply.bulk(name.as_bytes());
            reply.array(2 * keys.len());
            for (key, cost) in keys {
                reply.bulk(key);
                reply.int((cost / unit) as i64);
            }
            lists += 1;
        }
    }
    reply.finish_map(map, pairs + lists);
}

#[cfg(test)]
mod tests {
    use crate::tests::ServerFixture;

    #[test]
    fn a_tracking_from_start_to_reset() {
        let mut fixture = ServerFixture::new();
        let (mut s, mut other) = (fixture.session(), fixture.session());
        assert_eq!(fixture.run(&mut s, "HOTKEYS GET"), "$-1 ");
        assert_eq!(fixture.run(&mut s, "HOTKEYS STOP"), "$-1 ");
        assert_eq!(
            fixture.run(&mut s, "HOTKEYS START METRICS 2 CPU NET COUNT 2\nGET hot"),
            "+OK $-1 "
        );
        assert!(
            fixture
                .run(&mut s, "HOTKEYS START METRICS 1 CPU")
                .starts_with("-ERR")
        );
        assert!(fixture.run(&mut s, "HOTKEYS RESET").starts_with("-ERR"));
        fixture.run(&mut other, "MULTI\nSET hot x\nMSET a 1 b 2\nEXEC");
        let found = fixture.run(&mut s, "HOTKEYS GET");
        assert!(found.contains("$15 tracking-active :1 "), "{found}");
        // The GET request is 22 bytes and the SET request is 29 bytes. Each reply is 5 bytes.
        assert!(found.contains("by-net-bytes *4 $3 hot :61 $1 "), "{found}");
        assert_eq!(fixture.run(&mut s, "HOTKEYS STOP\nGET hot"), "+OK $1 x ");
        let found = fixture.run(&mut s, "HOTKEYS GET");
        assert!(found.contains("$15 tracking-active :0 "), "{found}");
        assert!(found.contains("by-net-bytes *4 $3 hot :61 $1 "), "{found}");
        assert_eq!(fixture.run(&mut s, "HOTKEYS RESET\nHOTKEYS GET"), "+OK $-1 ");
    }

    #[test]
    fn invalid_arguments_are_reported() {
        let mut fixture = ServerFixture::new();
        let mut s = fixture.session();
        for (words, text) in [
            ("", "METRICS parameter"),
            (" METRICS 3 CPU NET", "> 0 and <= 2"),
            (" METRICS 2 CPU", "does not match"),
            (" METRICS 2 CPU CPU", "once"),
            (" METRICS 1 CPU COUNT 65", "between 1 and 64"),
            (" METRICS 1 CPU COUNT", "syntax"),
            (" METRICS 1 CPU SAMPLE 0", "SAMPLE ratio"),
            (" METRICS 1 CPU DURATION -1", "DURATION"),
            (" METRICS 1 CPU SLOTS 1 5", "cluster"),
            (" METRICS 1 CPU NOSUCH", "syntax"),
        ] {
            let reply = fixture.run(&mut s, &format!("HOTKEYS START{words}"));
            assert!(
                reply.starts_with("-ERR ") && reply.contains(text),
                "{words}: {reply}"
            );
        }
        assert!(!fixture.server.engine.observe.hot_keys.is_running());
    }

    #[test]
    fn slots_count_their_costs_when_asked() {
        let mut fixture = ServerFixture::new();
        let mut s = fixture.session();
        fixture.run(
            &mut s,
            "SET k v\nCONFIG SET cluster-slot-stats-enabled yes\nGET k\nMGET k other",
        );
        let cost = fixture
            .server
            .engine
            .observe
            .slot_stats
            .of(holdfast_storage::slot::key_slot(b"k"));
        // The request `*2 $3 GET $1 k` is 4 + 9 + 7 bytes, and the reply `$1 v` is 7.
        assert_eq!((cost.network_bytes_in, cost.network_bytes_out), (20, 7));
        fixture.run(&mut s, "CONFIG RESETSTAT");
        let cost = fixture
            .server
            .engine
            .observe
            .slot_stats
            .of(holdfast_storage::slot::key_slot(b"k"));
        assert_eq!(cost.network_bytes_in, 0);
    }
}
