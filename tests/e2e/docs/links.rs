//! Checks the links in Markdown files, and the pages that code, log messages and deployment files name.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_tests::docker::repository;

#[test]
fn links_lead_to_existing_files_and_headings() -> Result<()> {
    let mut broken = Vec::new();
    for (path, text) in text_files(&repository())? {
        let is_page = path.extension().is_some_and(|extension| extension == "md");
        for after in prose(&text).flat_map(|line| line.split("](").skip(1)) {
            let link = after.split(')').next().unwrap_or_default();
            let is_local = (is_page || link.starts_with("../")) && !link.contains("://");
            if is_local && !resolves(&path, link) {
                broken.push(format!("{}: {link}", path.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
    Ok(())
}

#[test]
fn pages_that_are_named_by_path_exist() -> Result<()> {
    let mut missing = Vec::new();
    for (path, text) in text_files(&repository())? {
        for word in text.split(|c: char| !c.is_alphanumeric() && !"/._-".contains(c)) {
            let page = word.trim_matches(['.', '/']);
            if page.starts_with("docs/") && page.ends_with(".md") && !repository().join(page).exists() {
                missing.push(format!("{}: {page}", path.display()));
            }
        }
    }
    assert!(missing.is_empty(), "missing pages:\n{}", missing.join("\n"));
    Ok(())
}

/// Returns the path and text of each UTF-8 file below `directory`. Skips hidden directories and build output.
fn text_files(directory: &Path) -> Result<Vec<(PathBuf, String)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if entry.file_type()?.is_file() {
            files.extend(fs::read_to_string(&path).map(|text| (path, text)));
        } else if entry.file_type()?.is_dir() && !name.starts_with('.') && !name.starts_with("target") {
            files.extend(text_files(&path)?);
        }
    }
    Ok(files)
}

/// Returns the lines outside code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("\n```").step_by(2).flat_map(str::lines)
}

/// Returns `true` if `link`, which appears in the file `source`, names an existing file and one of its headings, if
/// any.
fn resolves(source: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() {
        source.to_owned()
    } else {
        source.with_file_name(file)
    };
    if fragment.is_empty() {
        return target.exists();
    }
    fs::read_to_string(target)
        .is_ok_and(|text| prose(&text).any(|line| line.starts_with('#') && anchor(line) == fragment))
}

/// Returns the anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let mut title = heading.trim_start_matches('#').trim().to_lowercase();
    title.retain(|c| c.is_alphanumeric() || " -_".contains(c));
    title.replace(' ', "-")
}
