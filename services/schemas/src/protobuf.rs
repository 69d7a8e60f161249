//! Protobuf schemas.
//!
//! The stored text depends on details that a descriptor loses, such as the order and spelling of
//! options, so files are kept as syntax trees. Descriptors are generated from them when needed.

mod ast;
mod builtin;
mod compare;
pub(crate) mod data;
mod from_descriptor;
mod logical;
mod measure;
mod parse;
mod print;
mod symbols;
mod to_descriptor;
pub(crate) mod typed;

use std::collections::BTreeSet;
use std::sync::OnceLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::DescriptorPool;

use crate::Reference;
use crate::error::{Error, Result, invalid, quote};
use crate::limits::{MAX_DESCRIPTOR_BYTES, MAX_NAME_BYTES, WorkBudget, at_most};
use ast::File;
use symbols::Symbols;

/// The file name that Confluent's registry gives to the schema itself.
const MAIN_FILE: &str = "default";

#[derive(Debug)]
pub(crate) struct ProtobufSchema {
    /// The imported files, each after its own imports, and finally the schema itself.
    files: Vec<File>,
    /// Built on first use. Parsing text, printing and comparing do not need it.
    pool: OnceLock<Result<DescriptorPool>>,
    /// The number of fields in the largest oneof of the pool.
    largest_oneof: OnceLock<usize>,
}

impl ProtobufSchema {
    /// Confluent's registry resolves a type in all references and built-in files, whatever the
    /// imports say. They are loaded only if needed, because their names can conflict.
    pub(crate) fn parse(text: &str, references: &[Reference<'_>]) -> Result<Self> {
        let budget = WorkBudget::new();
        let load = |implicit: &[String]| Self::load(text, references, implicit, &budget);
        let undefined = match load(&[]) {
            Err(error @ Error::Undefined(_)) => error,
            result => return result,
        };
        let referenced = Vec::from_iter(references.iter().map(|it| it.name.to_owned()));
        let all = [builtin::paths(), referenced.clone()].concat();
        let mut results = [referenced, builtin::paths(), all].into_iter().map(|it| load(&it));
        let last = results
            .find(|it| matches!(it, Ok(_) | Err(Error::LimitExceeded { .. } | Error::Cancelled)));
        last.unwrap_or(Err(undefined))
    }

    /// `implicit` has the paths of the files to load although they may not be imported.
    fn load(
        text: &str,
        references: &[Reference<'_>],
        implicit: &[String],
        budget: &WorkBudget,
    ) -> Result<Self> {
        let mut loader = Loader { references, files: Vec::new(), started: BTreeSet::new(), budget };
        implicit.iter().try_for_each(|path| loader.import(path))?;
        loader.load(MAIN_FILE, text)?;
        Symbols::new(&loader.files, budget)?.validate()?;
        Ok(Self { files: loader.files, pool: OnceLock::new(), largest_oneof: OnceLock::new() })
    }

    pub(crate) fn print(&self, normalize: bool) -> Result<String> {
        let budget = WorkBudget::new();
        print::print(&Symbols::new(&self.files, &budget)?, normalize)
    }

    pub(crate) fn serialized(&self) -> Result<String> {
        let budget = WorkBudget::new();
        let symbols = Symbols::new(&self.files, &budget)?;
        // Without the pool, only the standard options can be encoded.
        let pool = self.pool().cloned().unwrap_or_else(|_| DescriptorPool::global());
        Ok(STANDARD.encode(to_descriptor::for_client(&symbols, &pool)?))
    }

    pub(crate) fn validate_extensions(&self) -> Result<()> {
        Symbols::new(&self.files, &WorkBudget::new())?.validate_extensions()
    }

    /// Builds the pool and estimates its size.
    pub(crate) fn pool_bytes(&self) -> usize {
        let budget = WorkBudget::new();
        self.pool().and(Symbols::new(&self.files, &budget)).map_or(0, |it| it.pool_bytes())
    }

    fn pool(&self) -> Result<&DescriptorPool> {
        let pool = self.pool.get_or_init(|| build_pool(&self.files, &WorkBudget::new()));
        pool.as_ref().map_err(Clone::clone)
    }
}

fn build_pool(files: &[File], budget: &WorkBudget) -> Result<DescriptorPool> {
    let symbols = Symbols::new(files, budget)?;
    // `prost-reflect` assumes well-formed descriptors.
    symbols.validate()?;
    symbols.validate_extensions()?;
    symbols.check_well_known_types()?;
    at_most(symbols.pool_bytes(), MAX_DESCRIPTOR_BYTES, "bytes of descriptors")?;
    DescriptorPool::decode(&to_descriptor::for_pool(&symbols)?[..]).map_err(invalid)
}

struct Loader<'a> {
    references: &'a [Reference<'a>],
    files: Vec<File>,
    /// The files in `files`, and those whose imports are being loaded.
    started: BTreeSet<String>,
    budget: &'a WorkBudget,
}

impl Loader<'_> {
    fn load(&mut self, name: &str, text: &str) -> Result<()> {
        // Base64 has no ';' and no '{', and a file without either declares nothing.
        let Ok(descriptor) = STANDARD.decode(text.trim()) else {
            return self.add(name, parse::parse(text)?);
        };
        let (file, has_custom_options) =
            from_descriptor::read(&descriptor, &DescriptorPool::global())?;
        self.add(name, file)?;
        if has_custom_options {
            // Their declarations are available only now that the imports are loaded.
            let (file, _) =
                from_descriptor::read(&descriptor, &build_pool(&self.files, self.budget)?)?;
            self.files.pop();
            self.files.push(File { name: name.to_owned(), ..file });
        }
        Ok(())
    }

    fn add(&mut self, name: &str, file: File) -> Result<()> {
        let budget = self.budget;
        let _level = budget.descend()?;
        self.started.insert(name.to_owned());
        for import in &file.imports {
            self.import(&import.path)?;
        }
        self.files.push(File { name: name.to_owned(), ..file });
        Ok(())
    }

    /// As in Confluent's registry, a missing file is an error only if one of its types is used.
    fn import(&mut self, path: &str) -> Result<()> {
        at_most(path.len(), MAX_NAME_BYTES, "bytes in an import path")?;
        self.budget.spend(self.references.len() / 8)?;
        if self.started.contains(path) {
            if self.files.iter().any(|file| file.name == path) {
                return Ok(());
            }
            return Err(invalid(format!("{} imports itself", quote(path))));
        }
        // The JSON mapping of the well-known types depends on their exact definitions.
        if let Some(file) = builtin::well_known(path)? {
            return self.add(path, file);
        }
        let reference = self.references.iter().find(|reference| reference.name == path);
        match reference.map(|it| it.text.to_owned()).or_else(|| builtin::common(path)) {
            Some(text) => self.load(path, &text),
            None => Ok(()),
        }
    }
}
