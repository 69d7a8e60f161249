//! Checks that the paths mentioned in documents and comments exist, since they go stale when files
//! move.

use std::fs;
use std::path::Path;

use crate::tidy::sources;

/// Returns a message for each path that does not exist.
pub(crate) fn check() -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("ci/ is inside the root");
    let tree = Tree::read(root);
    let read = |name: &str| fs::read_to_string(root.join(name)).unwrap_or_default();
    let mut found = Vec::new();
    for name in tree.paths.iter().filter(|name| is_living_document(name)) {
        let text = read(name);
        let wrong = named_in(&text, &tree).filter(|path| !tree.has_end(path));
        found.extend(wrong.map(|path| format!("{name}: there is no `{path}`")));
    }
    for path in sources(root) {
        let name = path.strip_prefix(root).unwrap_or(&path).display().to_string();
        let text = read(&name);
        let comments = text.lines().filter(|line| line.trim_start().starts_with("//"));
        let comments = comments.collect::<Vec<_>>().join("\n");
        let wrong = named_in(&comments, &tree).filter(|path| !tree.has_near(&name, path));
        found.extend(
            wrong.map(|path| format!("{name}: a comment names {path}, which does not exist")),
        );
    }
    found
}

/// Whether a document describes the current state. Others, such as decision records, are
/// historical.
fn is_living_document(name: &str) -> bool {
    let top = ["ARCHITECTURE.md", "CONTRIBUTING.md", "README.md"].contains(&name);
    top || (name.starts_with("docs/")
        && !name.starts_with("docs/decisions/")
        && name.ends_with(".md"))
}

/// All files and directories in the repository, relative to its root.
struct Tree {
    paths: Vec<String>,
}

impl Tree {
    fn read(root: &Path) -> Self {
        let mut tree = Self { paths: Vec::new() };
        tree.add(root, "");
        tree
    }

    fn add(&mut self, directory: &Path, prefix: &str) {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            // Skip hidden entries and build output.
            if name.starts_with('.') || ["target", "node_modules"].contains(&name.as_str()) {
                continue;
            }
            let path = format!("{prefix}{name}");
            if entry.path().is_dir() {
                self.add(&entry.path(), &format!("{path}/"));
            }
            self.paths.push(path);
        }
    }

    fn has(&self, path: &str) -> bool {
        self.paths.iter().any(|known| known == path)
    }

    /// Whether `path` is a suffix of a repository path. Documents often name a directory once and
    /// then only its files.
    fn has_end(&self, path: &str) -> bool {
        let end = format!("/{path}");
        self.has(path) || self.paths.iter().any(|known| known.ends_with(&end))
    }

    /// Whether `path` exists relative to `file`'s module directory or one of its ancestors.
    fn has_near(&self, file: &str, path: &str) -> bool {
        let mut folder = file.trim_end_matches(".rs");
        while !self.has(&format!("{folder}/{path}")) {
            match folder.rsplit_once('/') {
                Some((above, _)) => folder = above,
                None => return self.has(path),
            }
        }
        true
    }
}

/// The paths in `text`: names of Rust files, and backticked words that start with a top-level
/// directory.
fn named_in<'a>(text: &'a str, tree: &'a Tree) -> impl Iterator<Item = &'a str> {
    let is_part = |byte: char| byte.is_ascii_alphanumeric() || "_-./<>*{}".contains(byte);
    let words = text.split(move |byte| !is_part(byte) && byte != '`');
    words.filter_map(|word| {
        let path = word.trim_matches('`').trim_end_matches(['.', '/']);
        let is_pattern = path.contains(['<', '>', '*', '{', '}', '`']);
        let top = path.split_once('/').map(|(top, _)| top);
        let is_ours = word.starts_with('`') && top.is_some_and(|top| tree.has(top));
        let is_named = path.ends_with(".rs") || is_ours;
        (is_named && !is_pattern).then_some(path)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_found_in_prose() {
        let paths = ["ci", "ci/gate", "a", "a/b.rs", "a/b", "a/b/c.rs"].map(str::to_owned);
        let tree = Tree { paths: paths.into() };
        let text =
            "See `ci/gone`, (`a/b`), x.rs ─▶ b/c.rs. Not ci/cd, `a/<b>.rs`, `x/y` or `target/a`.";
        let named: Vec<_> = named_in(text, &tree).collect();
        assert_eq!(named, ["ci/gone", "a/b", "x.rs", "b/c.rs"]);
        assert!(tree.has_end("b/c.rs") && tree.has_end("ci/gate") && !tree.has_end("ci/gone"));
        assert!(tree.has_near("a/b.rs", "c.rs") && tree.has_near("a/b/c.rs", "b.rs"));
        assert!(!tree.has_near("ci/gate", "c.rs") && !tree.has_near("a/b.rs", "x.rs"));
    }
}
