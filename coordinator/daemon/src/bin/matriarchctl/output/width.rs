//! Fits text for people to the width of the terminal. Scripts read JSON or TSV, which are never wrapped.

/// The width of a pipe, and of a terminal that does not know its size. `ssh HOST COMMAND` and `| less` are pipes.
const DEFAULT: usize = 80;

/// Returns `COLUMNS`, or else the width of the terminal, or else 80.
#[must_use]
pub fn columns() -> usize {
    let of_terminal = || rustix::termios::tcgetwinsize(std::io::stdout()).ok().map(|size| size.ws_col.into());
    let given = std::env::var("COLUMNS").ok().and_then(|text| text.parse().ok());
    given.or_else(of_terminal).filter(|width| *width > 0).unwrap_or(DEFAULT)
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
