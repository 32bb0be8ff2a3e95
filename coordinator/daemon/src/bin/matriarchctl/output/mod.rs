//! Formats rows like patronictl: as a table, TSV, JSON or YAML.

pub(crate) mod help;
pub(crate) mod prompt;
pub(crate) mod report;
pub(crate) mod table;
pub(crate) mod time;
pub(crate) mod width;

#[cfg(test)]
pub(crate) mod reference;

use clap::ValueEnum;
use matriarch_config::{yaml, yaml_line};
use serde_json::Value;

use crate::output::table::Align;

/// How rows are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// A table for people.
    Pretty,
    /// Tab-separated values, with a line of column names.
    Tsv,
    /// A JSON array of objects.
    Json,
    /// A YAML list of mappings.
    #[value(alias = "yml")]
    Yaml,
}

/// A cell of a row.
#[derive(Debug, Clone, PartialEq)]
pub enum Cell {
    /// An empty cell.
    Empty,
    /// Text.
    Text(String),
    /// A whole number.
    Number(i64),
    /// A structured value.
    Tree(Value),
}

impl Cell {
    /// Creates a text cell, or an empty one if the text is empty.
    pub fn text(text: impl Into<String>) -> Self {
        let text = text.into();
        if text.is_empty() { Self::Empty } else { Self::Text(text) }
    }

    fn to_text(&self, block: bool) -> String {
        match self {
            Self::Empty => String::new(),
            Self::Text(text) => text.clone(),
            Self::Number(number) => number.to_string(),
            Self::Tree(Value::Null) => "None".to_owned(),
            Self::Tree(Value::Bool(true)) => "True".to_owned(),
            Self::Tree(Value::Bool(false)) => "False".to_owned(),
            Self::Tree(Value::Number(number)) => number.to_string(),
            Self::Tree(tree) if block => yaml(tree).trim().to_owned(),
            Self::Tree(tree) => yaml_line(tree),
        }
    }

    /// Returns the cell as JSON.
    pub fn value(&self) -> Value {
        match self {
            Self::Empty => Value::String(String::new()),
            Self::Text(text) => Value::String(text.clone()),
            Self::Number(number) => Value::from(*number),
            Self::Tree(tree) => tree.clone(),
        }
    }
}

/// Rows with named columns.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct OutputTable {
    /// The title in the top line of a table.
    pub title: String,
    /// The column names. Only tables may contain a name twice.
    pub columns: Vec<String>,
    /// The rows. Each has one cell per column.
    pub rows: Vec<Vec<Cell>>,
    /// True if JSON and YAML leave out empty cells.
    pub sparse: bool,
}

impl OutputTable {
    /// Returns the rows as text, without a line break at the end. `delimiter` separates the cells
    /// of TSV.
    #[must_use]
    pub fn write(&self, format: OutputFormat, delimiter: &str) -> String {
        match format {
            OutputFormat::Pretty => self.table(true),
            OutputFormat::Tsv => self.separated(delimiter),
            OutputFormat::Json => self.json(),
            OutputFormat::Yaml => {
                let rows = self.rows.iter().map(|row| self.entries(row).collect::<serde_json::Map<_, _>>());
                yaml(&Value::Array(rows.map(Value::Object).collect()))
            }
        }
    }

    /// Returns the rows as a table. With `block`, structured values use several lines.
    #[must_use]
    pub fn table(&self, block: bool) -> String {
        let columns: Vec<(String, Align)> =
            self.columns.iter().map(|name| (name.clone(), alignment(name))).collect();
        let rows: Vec<Vec<String>> =
            self.rows.iter().map(|row| row.iter().map(|cell| cell.to_text(block)).collect()).collect();
        table::draw(&self.title, &columns, &rows)
    }

    /// Like [`Self::write`]. A table that is wider than the terminal gets one block for each row, as with `\x` in psql.
    #[must_use]
    pub fn write_fitted(&self, format: OutputFormat) -> String {
        let (text, columns) = (self.write(format, "\t"), width::columns());
        if format != OutputFormat::Pretty || width::fits(&text, columns) {
            return text;
        }
        let labels = self.columns.iter().map(String::len).max().unwrap_or_default();
        let mut lines = Vec::from_iter(Some(self.title.trim().to_owned()).filter(|title| !title.is_empty()));
        for row in &self.rows {
            lines.push(format!("{:-<columns$}", format!("{}-+", "-".repeat(labels))));
            for (name, cell) in self.columns.iter().zip(row) {
                let text = cell.to_text(true);
                let parts =
                    text.lines().flat_map(|line| width::wrap(line, columns.saturating_sub(labels + 3), ""));
                let names = [name.as_str()].into_iter().chain(std::iter::repeat(""));
                lines.extend(names.zip(parts).map(|(name, part)| format!("{name:labels$} | {part}")));
            }
        }
        lines.join("\n")
    }

    /// Removes the first column with this name, and returns its cells as text.
    pub fn take_column(&mut self, name: &str) -> Vec<String> {
        let Some(at) = self.columns.iter().position(|column| column == name) else { return Vec::new() };
        self.columns.remove(at);
        self.rows.iter_mut().map(|row| row.remove(at).to_text(false)).collect()
    }

    fn separated(&self, delimiter: &str) -> String {
        let head = (!self.columns.is_empty()).then(|| self.columns.join(delimiter));
        let rows = self
            .rows
            .iter()
            .map(|row| row.iter().map(|cell| cell.to_text(false)).collect::<Vec<_>>().join(delimiter));
        head.into_iter().chain(rows).collect::<Vec<_>>().join("\n")
    }

    fn entries<'a>(&'a self, row: &'a [Cell]) -> impl Iterator<Item = (String, Value)> + 'a {
        self.columns
            .iter()
            .zip(row)
            .filter(|(_, cell)| !self.sparse || **cell != Cell::Empty)
            .map(|(name, cell)| (name.clone(), cell.value()))
    }

    fn json(&self) -> String {
        let rows = self.rows.iter().map(|row| {
            let fields = self.entries(row).map(|(name, value)| {
                format!("{}: {}", spaced_json(&Value::String(name)), spaced_json(&value))
            });
            format!("{{{}}}", fields.collect::<Vec<_>>().join(", "))
        });
        format!("[{}]", rows.collect::<Vec<_>>().join(", "))
    }
}

fn alignment(column: &str) -> Align {
    match column {
        "TL" | "LSN" | "Receive LSN" | "Replay LSN" | "Lag" | "Group" => Align::Right,
        _ => Align::Left,
    }
}

/// Returns JSON like Python: with spaces after commas and colons, and only ASCII characters.
#[must_use]
pub fn spaced_json(value: &Value) -> String {
    match value {
        Value::Array(list) => {
            format!("[{}]", list.iter().map(spaced_json).collect::<Vec<_>>().join(", "))
        }
        Value::Object(map) => {
            let fields = map
                .iter()
                .map(|(key, v)| format!("{}: {}", spaced_json(&Value::String(key.clone())), spaced_json(v)));
            format!("{{{}}}", fields.collect::<Vec<_>>().join(", "))
        }
        other => other
            .to_string()
            .chars()
            .map(|c| {
                if c.is_ascii() {
                    return c.to_string();
                }
                c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")).collect()
            })
            .collect(),
    }
}
