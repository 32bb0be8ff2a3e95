//! `top`: shows the cluster live in a terminal. This file has the input and output; `state` holds
//! what is shown, and `draw` draws it.

mod draw;
mod read;
mod state;
mod terminal;
#[cfg(test)]
mod tests;

use std::io::{IsTerminal, Read};
use std::time::Duration;

use anyhow::{Context, bail};
use crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use crossterm::style::{ContentStyle, Stylize as _};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use matriarch_api::verdict::Health;
use matriarch_dcs::Moment;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::cli::{CtlArgs, FleetArgs};
use crate::cluster::ClusterAccess;
use crate::commands::fleet::{self, Fleet};
use crate::commands::switchover;
use crate::commands::top::state::{KeyAction, TopState};
use crate::commands::top::terminal::{FullScreen, ScreenLine};
use crate::output::{prompt, report};

/// Time between two reads of the cluster.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The ages on the screen are updated after this time.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);

/// Where the view is shown.
enum Screen {
    Terminal(FullScreen),
    /// Standard output, with the text that was printed last.
    Batch(String),
}

impl Screen {
    fn open(batch: bool) -> anyhow::Result<Self> {
        if report::is_on() {
            bail!("top has no JSON output: run matriarchctl list -f json --watch 2");
        }
        if !(batch || (std::io::stdout().is_terminal() && std::io::stdin().is_terminal())) {
            bail!("top needs a terminal: run it in one, or run matriarchctl list");
        }
        let no_screen = "the terminal cannot show a full-screen view: run matriarchctl list";
        let screen = if batch {
            Self::Batch(String::new())
        } else {
            Self::Terminal(FullScreen::open().context(no_screen)?)
        };
        prompt::keep_notes(true);
        Ok(screen)
    }

    /// Shows the lines that `draw` returns for the columns and rows of the screen.
    fn show(&mut self, draw: impl FnOnce((u16, u16)) -> Vec<ScreenLine>) -> anyhow::Result<()> {
        match self {
            Self::Terminal(terminal) => terminal.show(draw)?,
            Self::Batch(last) => {
                let env_size =
                    |name: &str| std::env::var(name).ok()?.parse::<u16>().ok().map(|size| size.clamp(1, 500));
                let size = (env_size("COLUMNS").unwrap_or(100), env_size("LINES").unwrap_or(24));
                let text = draw::text(&draw(size));
                if text != *last {
                    prompt::say(format!("{text}\n\x0c"))?;
                    *last = text;
                }
            }
        }
        Ok(())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        prompt::keep_notes(false);
    }
}

/// Shows the cluster until `q`, Ctrl-C or a signal. With `batch` it needs no terminal, and also ends
/// at the end of standard input.
///
/// # Errors
/// If there is no terminal, or it cannot be used.
pub async fn top(access: &ClusterAccess, batch: bool) -> anyhow::Result<()> {
    let (mut terminate, mut hang_up) = (signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
    let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let mut state = TopState::new(access.cluster(), !no_color);
    let mut screen = Screen::open(batch)?;
    let mut events = events(batch);
    let (sender, mut snapshots) = mpsc::unbounded_channel();
    let reading = async {
        let mut reader = read::TopReader::new(access);
        // The receiver lives as long as this loop.
        while sender.send(reader.read().await).is_ok() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let mut reading = std::pin::pin!(reading);
    let mut actions = FuturesUnordered::new();
    let mut tick = tokio::time::interval(REDRAW_INTERVAL);
    loop {
        screen.show(|size| draw::draw(&mut state, size, Moment::now()))?;
        tokio::select! {
            () = &mut reading => return Ok(()),
            Some(snapshot) = snapshots.recv() => state.update(snapshot, Moment::now()),
            Some(done) = actions.next() => state.answered(done),
            event = events.recv() => match event {
                // The terminal was closed.
                None => return Ok(()),
                Some(Event::Key(key)) if key.kind != KeyEventKind::Release => match state.press(key) {
                    KeyAction::Nothing => {}
                    KeyAction::Quit => return Ok(()),
                    KeyAction::Switchover { leader, candidate } => actions.push(async move {
                        switchover::without_questions(access, &leader, &candidate).await
                    }),
                },
                // The size has changed, so draw again.
                Some(_) => {}
            },
            _ = tick.tick() => {}
            _ = terminate.recv() => return Ok(()),
            _ = hang_up.recv() => return Ok(()),
        }
    }
}

/// `top --all`: shows the table of `list --all`, as far as it fits, until `q`, Ctrl-C or a signal.
///
/// # Errors
/// If there is no terminal, or the configuration cannot be used.
pub async fn all(arguments: &CtlArgs, args: &FleetArgs, batch: bool) -> anyhow::Result<()> {
    let fleet = Fleet::open(arguments, args).await?;
    let (mut terminate, mut hang_up) = (signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
    let (mut screen, mut events) = (Screen::open(batch)?, events(batch));
    let read = async |pause| {
        tokio::time::sleep(pause).await;
        match fleet.read().await {
            Ok(rows) => {
                let text = fleet::table(&rows).table(false);
                // Three lines are above the first row.
                let health = [None; 3]
                    .into_iter()
                    .chain(rows.iter().map(|row| Some(row.verdict.health)))
                    .chain([None]);
                let line = |(text, health): (&str, Option<Health>)| match health {
                    None | Some(Health::Ok) => ScreenLine::plain(text),
                    Some(_) => ScreenLine::styled(text, ContentStyle::new().bold()),
                };
                text.lines().zip(health).map(line).collect()
            }
            Err(error) => vec![ScreenLine::plain(format!("{error:#}"))],
        }
    };
    let (mut lines, mut reading) =
        (vec![ScreenLine::plain("Reading the clusters")], Box::pin(read(Duration::ZERO)));
    loop {
        screen.show(|(_, height)| {
            let rows = lines.iter().cloned().chain(std::iter::repeat(ScreenLine::default()));
            rows.take(usize::from(height).saturating_sub(1)).chain([ScreenLine::plain("q quit")]).collect()
        })?;
        tokio::select! {
            read_lines = &mut reading => (lines, reading) = (read_lines, Box::pin(read(fleet::POLL_INTERVAL))),
            event = events.recv() => match event {
                None => return Ok(()),
                Some(Event::Key(key)) if key.code == KeyCode::Char('q') => return Ok(()),
                Some(Event::Key(key)) if key.code == KeyCode::Char('c') && key.modifiers == KeyModifiers::CONTROL => {
                    return Ok(());
                }
                Some(_) => {}
            },
            _ = terminate.recv() => return Ok(()),
            _ = hang_up.recv() => return Ok(()),
        }
    }
}

/// Reads keys in a thread, because reading from a terminal blocks. It ends with the process.
fn events(batch: bool) -> mpsc::UnboundedReceiver<Event> {
    let (send, receive) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        let read = || -> std::io::Result<Event> {
            if !batch {
                return event::read();
            }
            let mut key = [0];
            std::io::stdin().read_exact(&mut key)?;
            let [key] = key;
            Ok(Event::Key(if key == 0x1b { KeyCode::Esc } else { KeyCode::Char(key.into()) }.into()))
        };
        while let Ok(event) = read() {
            if send.send(event).is_err() {
                return;
            }
        }
    });
    receive
}
