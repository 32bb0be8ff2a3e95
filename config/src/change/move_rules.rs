//! Takes the access rules out of the text of a node's file. Everything else stays as it was typed.

use std::path::Path;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::problem::{Problem, ValueOrigin};
use crate::tree::YamlNode;
use crate::yaml::{self, YamlSource};

/// A node's file in two parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SplitFile {
    /// Its access rules, as a patch for the settings of the cluster.
    pub rules: Value,
    /// Its text without them.
    pub rest: String,
}

/// Splits the text of `file`. `None` if it has no rules.
///
/// # Errors
/// If the text is not YAML, or the rules share their lines with other settings.
pub fn split(text: &str, file: &Path) -> Result<Option<SplitFile>, Problem> {
    let file = Arc::new(file.to_owned());
    let parse = |text: &str| yaml::parse(text, &YamlSource::File(file.clone())).map(|(tree, _)| tree);
    let mut tree = parse(text)?;
    let entries = tree.get("postgresql").map(YamlNode::entries).unwrap_or_default().to_vec();
    let (mut lines, mut rules): (Vec<&str>, _) =
        (text.split_inclusive('\n').collect(), serde_json::Map::new());
    for entry in
        entries.iter().rev().filter(|it| it.key.starts_with("pg_hba") || it.key.starts_with("pg_ident"))
    {
        let ValueOrigin::File { line, column, .. } = entry.place else { continue };
        let (first, indent) = ((line as usize).saturating_sub(1), (column as usize).saturating_sub(1));
        let is_filler = |line: &str| line.trim().is_empty() || line.trim_start().starts_with('#');
        let is_inside = |line: &str| {
            let depth = line.len() - line.trim_start().len();
            depth > indent || depth == indent && line.trim_start().starts_with("- ")
        };
        let below = lines.iter().enumerate().skip(first + 1).filter(|(_, line)| !is_filler(line));
        let last = below.take_while(|(_, line)| is_inside(line)).last().map_or(first, |(at, _)| at);
        lines.drain(first.min(lines.len())..(last + 1).min(lines.len()));
        rules.insert(entry.key.clone(), entry.node.exact_json());
        tree.take_at(&format!("postgresql.{}", entry.key));
    }
    let rest = lines.concat();
    if !parse(&rest).is_ok_and(|left| left.exact_json() == tree.exact_json()) {
        let (found, advice) =
            ("share their lines with other settings", "write them as a list, one in each line");
        return Err(Problem::error(&ValueOrigin::Whole(file), "the access rules", found, advice));
    }
    Ok((!rules.is_empty()).then(|| SplitFile { rules: json!({"postgresql": rules}), rest }))
}
