//! Gives each line its priority if the log goes to systemd's journal (`sd-daemon(3)`).

use std::io;

/// True if the journal reads the standard error of this process. The variable alone may be inherited.
pub(super) fn reads_stderr() -> bool {
    let stream = rustix::fs::fstat(io::stderr()).map(|it| format!("{}:{}", it.st_dev, it.st_ino));
    stream.is_ok_and(|stream| std::env::var("JOURNAL_STREAM").is_ok_and(|named| named == stream))
}

/// Puts the priority before each line of an entry. `level` is Python's number for it.
pub(super) fn with_priority(entry: &str, level: u32) -> String {
    let priority = match level {
        50.. => libc::LOG_CRIT,
        40.. => libc::LOG_ERR,
        30.. => libc::LOG_WARNING,
        20.. => libc::LOG_INFO,
        _ => libc::LOG_DEBUG,
    };
    format!("<{priority}>{}", entry.replace('\n', &format!("\n<{priority}>")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_of_an_entry_has_its_priority() {
        assert_eq!(with_priority("failed:\n\tno room", 40), "<3>failed:\n<3>\tno room");
        assert_eq!([50, 30, 20, 10].map(|level| with_priority("", level)), ["<2>", "<4>", "<6>", "<7>"]);
    }
}
