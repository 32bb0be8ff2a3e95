//! `top`: shows the cluster live in a terminal. This file has the input and output; `state` holds
//! what is shown, and `draw` draws it.

mod draw;
mod read;
mod state;
#[cfg(test)]
mod tests;

use std::io::IsTerminal;
use std::time::Duration;

use anyhow::{Context, bail};
use dcs::Moment;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyEventKind};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::cluster::ClusterAccess;
use crate::commands::switchover;
use crate::commands::top::state::{KeyAction, TopState};
use crate::output::{prompt, report};

/// Time between two questions to the cluster.
const PAUSE: Duration = Duration::from_secs(1);
/// The ages on the screen are updated after this time.
const TICK: Duration = Duration::from_secs(1);

/// The terminal while the view is open. Dropping it restores the terminal, and so does a panic.
struct Screen(DefaultTerminal);

impl Screen {
    fn open() -> anyhow::Result<Self> {
        let screen = ratatui::try_init().map(Self);
        match screen {
            Ok(_) => drop(prompt::keep_notes(true)),
            Err(_) => ratatui::restore(),
        }
        screen.context("the terminal cannot show a full-screen view: run matriarchctl list")
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        prompt::keep_notes(false);
        ratatui::restore();
    }
}

/// Shows the cluster until `q`, Ctrl-C or a signal.
///
/// # Errors
/// If there is no terminal, or it cannot be used.
pub async fn top(access: &ClusterAccess) -> anyhow::Result<()> {
    if report::is_on() || !std::io::stdout().is_terminal() || !std::io::stdin().is_terminal() {
        bail!("top needs a terminal: run it in one, or run matriarchctl list");
    }
    let (mut end, mut hang_up) = (signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
    let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let mut state = TopState::new(access.cluster(), !no_color);
    let mut screen = Screen::open()?;
    let mut events = events();
    let (tell, mut news) = mpsc::unbounded_channel();
    let reading = async {
        let mut reader = read::TopReader::new(access);
        // The receiver lives as long as this loop.
        while tell.send(reader.read().await).is_ok() {
            tokio::time::sleep(PAUSE).await;
        }
    };
    let mut reading = std::pin::pin!(reading);
    let mut actions = FuturesUnordered::new();
    let mut tick = tokio::time::interval(TICK);
    loop {
        screen.0.draw(|frame| draw::draw(&mut state, frame, Moment::now()))?;
        tokio::select! {
            () = &mut reading => return Ok(()),
            Some(picture) = news.recv() => state.update(picture, Moment::now()),
            Some(done) = actions.next() => state.answered(done),
            event = events.recv() => match event {
                // The terminal was closed.
                None => return Ok(()),
                Some(Event::Key(key)) if key.kind != KeyEventKind::Release => match state.press(key) {
                    KeyAction::Nothing => {}
                    KeyAction::Quit => return Ok(()),
                    KeyAction::Switchover { leader, candidate } => actions.push(async move {
                        switchover::at_once(access, &leader, &candidate).await
                    }),
                },
                // The size has changed, so draw again.
                Some(_) => {}
            },
            _ = tick.tick() => {}
            _ = end.recv() => return Ok(()),
            _ = hang_up.recv() => return Ok(()),
        }
    }
}

/// Reads keys in a thread, because reading from a terminal blocks. It ends with the process.
fn events() -> mpsc::UnboundedReceiver<Event> {
    let (send, receive) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            if send.send(event).is_err() {
                return;
            }
        }
    });
    receive
}
