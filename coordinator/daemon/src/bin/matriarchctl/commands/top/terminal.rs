//! Shows lines of text on the whole terminal, and restores the terminal afterwards.

use std::io::{self, Write};

use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::style::{ContentStyle, PrintStyledContent};
use crossterm::terminal::{self, Clear, ClearType};
use crossterm::{execute, queue};

/// One line of the screen.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScreenLine {
    pub text: String,
    pub style: ContentStyle,
}

impl ScreenLine {
    /// A line with a style. Control characters are removed, so that no text from the cluster
    /// controls the terminal.
    pub fn styled(text: impl AsRef<str>, style: ContentStyle) -> Self {
        let words = text.as_ref().replace(['\n', '\t'], " ");
        Self { text: words.replace(char::is_control, ""), style }
    }

    /// A line without a style.
    pub fn plain(text: impl AsRef<str>) -> Self {
        Self::styled(text, ContentStyle::new())
    }
}

/// The terminal in full-screen mode. Dropping it restores the terminal, and so does a panic.
pub struct FullScreen {
    /// The size and the lines that the terminal shows.
    shown: ((u16, u16), Vec<ScreenLine>),
}

impl FullScreen {
    pub fn open() -> io::Result<Self> {
        // Restore the terminal first, because the message of a panic would vanish with the full screen.
        let print_panic = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            restore();
            print_panic(panic);
        }));
        let screen = Self { shown: Default::default() };
        terminal::enable_raw_mode()?;
        execute!(io::stdout(), terminal::EnterAlternateScreen, terminal::DisableLineWrap, Hide)?;
        Ok(screen)
    }

    /// Shows the lines that `draw` returns for the terminal's columns and rows. Only changed lines are
    /// written.
    pub fn show(&mut self, draw: impl FnOnce((u16, u16)) -> Vec<ScreenLine>) -> io::Result<()> {
        let size = terminal::size()?;
        let lines = draw(size);
        let (old_size, old_lines) = &self.shown;
        let mut output = Vec::new();
        for (row, line) in (0..).zip(&lines) {
            if size != *old_size || old_lines.get(usize::from(row)) != Some(line) {
                let text = PrintStyledContent(line.style.apply(&line.text));
                queue!(output, MoveTo(0, row), Clear(ClearType::CurrentLine), text)?;
            }
        }
        self.shown = (size, lines);
        let mut stdout = io::stdout().lock();
        stdout.write_all(&output).and_then(|()| stdout.flush())
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        restore();
    }
}

/// Errors are ignored, because the terminal may be closed already.
fn restore() {
    let _ = terminal::disable_raw_mode();
    let _ = execute!(io::stdout(), terminal::EnableLineWrap, terminal::LeaveAlternateScreen, Show);
}
