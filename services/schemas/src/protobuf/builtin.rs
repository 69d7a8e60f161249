//! The files that clients import without registering them.

use prost_reflect::DescriptorPool;

use super::ast::File;
use super::from_descriptor;
use crate::error::Result;

/// One file per `//// path` line.
const COMMON: &str = include_str!("builtin.txt");

/// The import paths of all built-in files.
pub(super) fn paths() -> Vec<String> {
    let pool = DescriptorPool::global();
    let common = COMMON.lines().filter_map(|line| line.strip_prefix("//// "));
    pool.files().map(|it| it.name().to_owned()).chain(common.map(str::to_owned)).collect()
}

/// A file under `google/protobuf/`.
pub(super) fn well_known(path: &str) -> Result<Option<File>> {
    if !path.starts_with("google/protobuf/") {
        return Ok(None);
    }
    let pool = DescriptorPool::global();
    let file =
        pool.get_file_by_name(path).map(|file| from_descriptor::read(&file.encode_to_vec(), &pool));
    Ok(file.transpose()?.map(|(file, _)| file))
}

/// The text of a file under `google/type/` or `confluent/`. Its package is its directory.
pub(super) fn common(path: &str) -> Option<String> {
    let mut files = COMMON.split("//// ").filter_map(|file| file.split_once('\n'));
    let (_, body) = files.find(|(name, _)| *name == path)?;
    let package = path.rsplit_once('/')?.0.replace('/', ".");
    Some(format!("syntax = \"proto3\"; package {package}; {body}"))
}
