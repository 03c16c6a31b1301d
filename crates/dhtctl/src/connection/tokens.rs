//! A token of an encrypted cluster ends with the fingerprint of its authority. These functions keep it usable when that changes.

use crate::connection::contexts::Contexts;
use client::Token;
use daemon::Failure;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

/// As a token has it.
pub(crate) fn fingerprint_text(authority: [u8; 32]) -> String {
    authority.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The same secret with another fingerprint.
fn with_authority(token: &Token, authority: [u8; 32]) -> String {
    format!("{}.{}", token.reveal().split('.').next().unwrap_or_default(), fingerprint_text(authority))
}

/// Writes in place, so that the file keeps its owner, its mode and its links.
pub(crate) fn update_file(path: &Path, token: &Token, authority: [u8; 32]) -> io::Result<()> {
    if !path.is_file() {
        return Err(io::Error::other("it is no regular file"));
    }
    let (mut file, text) = (File::options().write(true).open(path)?, with_authority(token, authority) + "\n");
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

/// Returns the names of the contexts that have changed. A copy of the cluster has the same authority, but other addresses.
pub(crate) fn update_contexts(addresses: &[String], old: [u8; 32], new: [u8; 32]) -> Result<Vec<String>, Failure> {
    let (mut contexts, mut changed) = (Contexts::read()?, Vec::new());
    for (name, context) in &mut contexts.contexts {
        if context.leaders.iter().any(|address| addresses.contains(address))
            && let Some(Ok(token)) = context.token.as_deref().map(Token::parse)
            && token.authority() == Some(old)
        {
            context.token = Some(with_authority(&token, new));
            changed.push(name.clone());
        }
    }
    if !changed.is_empty() {
        contexts.write()?;
    }
    Ok(changed)
}
