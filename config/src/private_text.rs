//! Marks the output of other programs inside a message. It may contain keys or rows, so the REST API shows it only to
//! callers with a login. The marks stay in the text, so they also pass through the store and through other members.

const BEGIN: char = '«';
const END: char = '»';

/// What a caller without a login reads instead.
pub const WITHHELD: &str = "(the details are in the log, and matriarchctl shows them)";

/// Returns the text with marks around each line.
#[must_use]
pub fn mark(text: &str) -> String {
    let lines: Vec<String> = unmark(text).lines().map(|line| format!("{BEGIN}{line}{END}")).collect();
    lines.join("\n")
}

/// Returns the text without its marks.
#[must_use]
pub fn unmark(text: &str) -> String {
    text.replace([BEGIN, END], "")
}

/// Returns true if a part of the text is marked.
#[must_use]
pub fn is_marked(text: &str) -> bool {
    text.contains(BEGIN)
}

/// Replaces the marked parts in the strings of a JSON document, or in the labels of metrics. A part whose end was cut
/// off ends with its string.
#[must_use]
pub fn withhold(document: &str) -> String {
    let (mut public, mut letters) = (String::new(), document.chars());
    while let Some(letter) = letters.next() {
        if letter != BEGIN {
            public.push(letter);
            continue;
        }
        // Several lines get one replacement.
        match public.strip_suffix("\\n").filter(|before| before.ends_with(WITHHELD)) {
            Some(before) => public.truncate(before.len()),
            None => public.push_str(WITHHELD),
        }
        while let Some(hidden) = letters.next().filter(|hidden| *hidden != END) {
            match hidden {
                '\\' => drop(letters.next()),
                '"' => {
                    public.push(hidden);
                    break;
                }
                _ => {}
            }
        }
    }
    public
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    proptest! {
        #[test]
        fn no_output_is_left_and_the_document_stays_valid(output in "(KEY|[«»\"\\\\n\n ]){0,12}[n\\\\]", cut in 1usize..40) {
            let message = format!("failed: {}", mark(&output));
            let short: String = message.chars().take("failed: ".len() + cut).collect();
            let public = withhold(&json!({"whole": message + ". Try again", "cut": short, "z": 1}).to_string());
            prop_assert!(!public.contains('K'), "{public}");
            let read: Value = serde_json::from_str(&public).unwrap();
            prop_assert_eq!(&read["whole"], &json!(format!("failed: {WITHHELD}. Try again")));
            prop_assert_eq!(&read["z"], 1);
        }
    }
}
