//! The transcript of a drill: time, actor, commands and their output. It is printed at once and
//! kept for a file.

use std::fmt::Write as _;

use crate::cluster::process::ProgramOutput;

/// Maximum number of lines that are shown of one answer.
const SHOWN: usize = 4;

/// The transcript so far.
#[derive(Debug, Default)]
pub struct Transcript(String);

impl Transcript {
    /// Adds an event.
    pub fn note(&mut self, who: &str, what: &str) {
        let time = matriarch_api::wall_clock::now().strftime("%H:%M:%S").to_string();
        self.line(&format!("{time}  {who:<8}  {what}"));
    }

    /// Adds a command with its prompt and its output.
    pub fn typed(&mut self, who: &str, prompt: &str, command: &str, ended: &ProgramOutput) {
        self.note(who, &format!("{prompt}{command}"));
        let answer: Vec<&str> = ended.out.lines().chain(ended.err.lines()).collect();
        for line in answer.iter().take(SHOWN) {
            self.answer(line);
        }
        if answer.len() > SHOWN {
            self.answer(&format!("… and {} more lines", answer.len() - SHOWN));
        }
        if let Some(code) = ended.code.filter(|code| *code != 0) {
            self.answer(&format!("(exit status {code})"));
        }
    }

    fn answer(&mut self, line: &str) {
        self.line(&format!("{:20}{line}", ""));
    }

    fn line(&mut self, line: &str) {
        println!("{line}");
        let _infallible = writeln!(self.0, "{line}");
    }

    /// The whole transcript.
    pub fn text(&self) -> &str {
        &self.0
    }
}
