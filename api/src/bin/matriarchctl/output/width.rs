//! Fits text to the width of the terminal. Output to a pipe stays as it is, because scripts read it.

use std::io::IsTerminal as _;

/// Returns `COLUMNS`, or else the width of the terminal. Unlimited for a pipe.
#[must_use]
pub fn columns() -> usize {
    let stdout = std::io::stdout();
    let of_terminal = || {
        stdout
            .is_terminal()
            .then(|| rustix::termios::tcgetwinsize(&stdout).map_or(0, |size| size.ws_col.into()))
    };
    match std::env::var("COLUMNS").ok().and_then(|text| text.parse().ok()).or_else(of_terminal) {
        // The terminal does not know its size.
        Some(0) => 80,
        width => width.unwrap_or(usize::MAX),
    }
}

/// True if no line is wider than `width`.
#[must_use]
pub fn fits(text: &str, width: usize) -> bool {
    text.lines().all(|line| line.chars().count() <= width)
}

/// Breaks the lines that are wider than [`columns`].
#[must_use]
pub fn fit(text: &str) -> String {
    let width = columns();
    text.split('\n').flat_map(|line| wrap(line, width, "    ")).collect::<Vec<_>>().join("\n")
}

/// Breaks a line between words. Each part but the first begins with `indent`.
#[must_use]
pub fn wrap(line: &str, width: usize, indent: &str) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    for word in line.split(' ') {
        match parts.last_mut() {
            Some(part) if part.trim().is_empty() || part.chars().count() + word.chars().count() < width => {
                part.extend([" ", word]);
            }
            Some(_) => parts.push(format!("{indent}{word}")),
            None => parts.push(word.to_owned()),
        }
    }
    parts
}
