//! The file with the code of a function.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use http::StatusCode;
use meridian_config::text::read_text_file;
use meridian_config::units::CodeName;
use meridian_edge::code_parts::{CodeParts, MAX_CODE_SIZE, hash_code, list_parts, split_code};
use meridian_edge::suggest_bundling;
use meridian_edge_function::call::{FunctionCode, ScriptError};
use meridian_edge_function::limits::Limits;
use meridian_edge_function::pool::{FunctionPool, Options};
use meridian_report::client::error::ClientError;
use meridian_report::client::{Client, encode_query};
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::error::{CommandError, error_chain};
use crate::registers::fetch_value;
use crate::runtime::runtime;

/// Max size of code in a single register, regardless of `journal.register_size`.
const MAX_REGISTER_SIZE: usize = (1 << 20) - 16;

/// Code in the control plane.
#[derive(Debug)]
pub struct StoredCode {
    pub name: CodeName,
    /// The number of parts that it was split into; 0 if it fits in one register.
    pub parts: usize,
}

/// The source of a function, with its name, which is derived from its hash.
#[derive(Debug)]
pub struct Module {
    name: CodeName,
    /// The name of the file, for messages.
    pub file: String,
    source: Arc<str>,
    hash: [u8; 32],
}

impl Module {
    pub fn read(file: &Path) -> Result<Self, CommandError> {
        let invalid = |rule: String| CommandError::Usage(format!("{}: {rule}", file.display()));
        let source =
            read_text_file(file, MAX_CODE_SIZE).map_err(|error| invalid(error.to_string()))?;
        if source.trim().is_empty() {
            return Err(invalid("is empty".to_owned()));
        }
        let hash: [u8; 32] = Sha256::digest(source.as_bytes()).into();
        let name = file.file_name().unwrap_or(file.as_os_str()).to_string_lossy().into_owned();
        Ok(Self { name: CodeName::from_digest(&hash), file: name, source: source.into(), hash })
    }

    /// The code for the engine.
    pub fn code(&self, env: BTreeMap<String, String>) -> Arc<FunctionCode> {
        Arc::new(FunctionCode {
            site: "test".to_owned(),
            file: self.file.clone(),
            hash: self.hash,
            env: env.into_iter().collect(),
            source: Arc::clone(&self.source),
        })
    }

    /// Checks locally that the code loads, before it is sent to any edge.
    pub async fn check(&self) -> Result<(), CommandError> {
        self.check_within(Limits::default()).await
    }

    /// Like [`Self::check`], with the `limits` of a particular edge.
    pub async fn check_within(&self, limits: Limits) -> Result<(), CommandError> {
        let functions = FunctionPool::new(Options::new(limits));
        let loaded = functions.check(&self.code(BTreeMap::new())).await;
        loaded.map_err(|error| CommandError::Usage(format_script_error(&self.file, &error)))
    }

    /// Writes the code to the control plane: in one register if it fits.
    pub async fn publish(&self, control: &Client) -> Result<StoredCode, CommandError> {
        let failed = |error: &dyn std::error::Error| {
            CommandError::Failed(format!("cannot store {}: {}", self.file, error_chain(error)))
        };
        if json!(&*self.source).to_string().len() <= MAX_REGISTER_SIZE {
            match store_code(control, &self.source).await {
                Ok(()) => return Ok(StoredCode { name: self.name.clone(), parts: 0 }),
                Err(ClientError::Rejected { status: StatusCode::PAYLOAD_TOO_LARGE, .. }) => {}
                Err(error) => return Err(failed(&error)),
            }
        }
        let CodeParts { index, parts } =
            split_code(&self.source).map_err(|error| failed(&error))?;
        // One at a time, so that a purge waits for one part at most.
        for text in parts.iter().chain([&index]) {
            store_code(control, text).await.map_err(|error| failed(&error))?;
        }
        Ok(StoredCode { name: hash_code(&index), parts: parts.len() })
    }
}

fn format_path(code: &CodeName) -> String {
    format!("/v1/config/{}", encode_query(&code.register_key()))
}

/// Writes one register, unless it exists.
async fn store_code(control: &Client, text: &str) -> Result<(), ClientError> {
    let path = format_path(&hash_code(text));
    match control.get_with_etag(&path).await {
        Err(error) if error.is_not_found() => {
            control.put(&path, &json!({ "value": text })).await.map(drop)
        }
        found => found.map(drop),
    }
}

/// Removes code and its parts. The index is removed first, as a rollback only checks that the index
/// exists.
pub async fn remove_code(control: &Client, code: &CodeName) -> Result<(), CommandError> {
    let Some((text, _)) = fetch_value(control, &code.register_key()).await? else { return Ok(()) };
    for name in [code].into_iter().chain(&list_parts(text.as_str().unwrap_or_default())) {
        match control.delete_if(&format_path(name), None).await {
            Err(error) if !error.is_not_found() => return Err(error.into()),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Checks that the module in `file` loads, and returns its absolute path.
///
/// # Errors
/// The position and the message of the script error.
pub fn check_module_file(file: &Path) -> Result<PathBuf, CommandError> {
    let module = Module::read(file)?;
    runtime(1)?.block_on(module.check())?;
    let invalid = |error| CommandError::Usage(format!("{}: {error}", file.display()));
    std::path::absolute(file).map_err(invalid)
}

/// Formats a script error with its position.
fn format_script_error(file: &str, error: &ScriptError) -> String {
    let at =
        error.position.as_ref().map(|position| format!(":{}:{}", position.line, position.column));
    let hint = suggest_bundling(file, &error.message);
    format!("{file}{}: {}{hint}", at.unwrap_or_default(), error.message)
}

/// `NAME=VALUE` pairs for `env`.
pub fn parse_env(pairs: &[String]) -> Result<BTreeMap<String, String>, CommandError> {
    let parse_pair = |pair: &String| match pair.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err(CommandError::Usage(format!("--env {pair:?}: must be NAME=VALUE"))),
    };
    pairs.iter().map(parse_pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::function_names::short_code_name;

    #[test]
    fn reads_modules_and_values() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("a.js");
        assert!(Module::read(&file).unwrap_err().to_string().contains("a.js"));
        std::fs::write(&file, " \n").unwrap();
        assert!(Module::read(&file).unwrap_err().to_string().contains("is empty"));
        std::fs::write(&file, "abc").unwrap();
        let module = Module::read(&file).unwrap();
        assert_eq!((module.file.as_str(), short_code_name(&module.name)), ("a.js", "ba7816bf8f01"));
        let values = |text: &str| parse_env(&[text.to_owned()]).ok();
        assert_eq!(values("A=b=c"), Some([("A".to_owned(), "b=c".to_owned())].into()));
        assert_eq!(values("A="), Some([("A".to_owned(), String::new())].into()));
        assert_eq!((values("A"), values("=b")), (None, None));
    }
}
