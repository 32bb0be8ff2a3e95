//! Records the live view while a failover is played, and writes it as a moving picture (SVG).

use std::fmt::Write as _;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use matriarch_dcs::Moment;

use crate::demo::DemoCluster;
use crate::demo::live::{LiveView, SIZE};

/// Time between two frames.
const FRAME_INTERVAL: Duration = Duration::from_millis(250);
/// How long the last frame stays, before the picture begins again.
const LAST_FRAME_TIME: Duration = Duration::from_secs(3);
/// Width of a letter and height of a line, in pixels.
const LETTER: (f64, f64) = (8.4, 19.0);
/// Margin around the text, in pixels.
const MARGIN: f64 = 14.0;

/// A frame: the time since the first one, and its text.
type DemoFrame = (Duration, String);

/// The frames, and the last line of the next one.
#[derive(Debug, Default)]
pub struct DemoRecorder {
    frames: Mutex<Vec<DemoFrame>>,
    said: Mutex<String>,
}

fn open<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl DemoRecorder {
    /// Sets the last line of the frames from now on.
    pub fn say(&self, text: String) {
        *open(&self.said) = text;
    }

    /// Records until the caller drops this future.
    ///
    /// # Errors
    /// If `matriarchctl top` does not start, or ends.
    pub async fn run(&self, stage: &DemoCluster) -> anyhow::Result<!> {
        let (start, mut view) = (Moment::now(), LiveView::open(&stage.cluster, SIZE)?);
        let mut frame = tokio::time::interval(FRAME_INTERVAL);
        loop {
            tokio::select! {
                runs = view.follow() => anyhow::ensure!(runs?, "matriarchctl top has ended"),
                _ = frame.tick() => {
                    let text = view.text(&stage.workload, &open(&self.said));
                    open(&self.frames).push((Moment::now().since(start), text));
                }
            }
        }
    }

    /// The recorded frames as SVG.
    #[must_use]
    pub fn svg(&self) -> String {
        svg(&open(&self.frames))
    }
}

/// Writes each line once for the time in which it does not change.
fn svg(frames: &[DemoFrame]) -> String {
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
    let texts: Vec<Vec<String>> = frames.iter().map(|(_, text)| lines(text)).collect();
    let rows = texts.iter().map(Vec::len).max().unwrap_or_default();
    let columns = texts.iter().flatten().map(|line| line.chars().count()).max().unwrap_or_default();
    let total = frames.last().map_or(LAST_FRAME_TIME, |(at, _)| *at + LAST_FRAME_TIME).as_secs_f64();
    let size = |count: usize, one: f64| f64::from(u32::try_from(count).unwrap_or(u32::MAX)) * one;
    let (width, height) = (size(columns, LETTER.0) + 2.0 * MARGIN, size(rows, LETTER.1) + 2.0 * MARGIN);
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width:.0} {height:.0}\" width=\"{width:.0}\" \
         font-family=\"monospace\" font-size=\"14\" fill=\"#e6e6e6\">\n\
         <title>A failover, recorded by: cargo demo --once --record FILE</title>\n\
         <rect width=\"100%\" height=\"100%\" rx=\"8\" fill=\"#1e1e28\"/>\n"
    );
    let line = |frame: usize, row: usize| texts.get(frame).and_then(|text| text.get(row)).map(String::as_str);
    for row in 0..rows {
        let y = size(row + 1, LETTER.1) + MARGIN / 2.0;
        let mut from = 0;
        while from < frames.len() {
            let text = line(from, row);
            let to = (from..frames.len()).find(|next| line(*next, row) != text).unwrap_or(frames.len());
            let share = |frame: usize| frames.get(frame).map_or(1.0, |(at, _)| at.as_secs_f64() / total);
            if let Some(text) = text.filter(|text| !text.trim().is_empty()) {
                let _infallible = writeln!(out, "{}", element(text, y, (share(from), share(to)), total));
            }
            from = to;
        }
    }
    out.push_str("</svg>\n");
    out
}

/// A line that is visible in a part of the time. Programs that show no movement show the last frame.
fn element(text: &str, y: f64, (from, to): (f64, f64), total: f64) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let begin = format!("<text x=\"{MARGIN}\" y=\"{y:.0}\" xml:space=\"preserve\"");
    if from <= 0.0 && to >= 1.0 {
        return format!("{begin}>{text}</text>");
    }
    let still = if to >= 1.0 { "inline" } else { "none" };
    let (values, times) = match (from <= 0.0, to >= 1.0) {
        (true, _) => ("inline;none".to_owned(), format!("0;{to:.4}")),
        (false, true) => ("none;inline".to_owned(), format!("0;{from:.4}")),
        (false, false) => ("none;inline;none".to_owned(), format!("0;{from:.4};{to:.4}")),
    };
    format!(
        "{begin} display=\"{still}\">{text}<animate attributeName=\"display\" values=\"{values}\" keyTimes=\"{times}\" \
         dur=\"{total:.1}s\" calcMode=\"discrete\" repeatCount=\"indefinite\"/></text>"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_visible_while_it_does_not_change() {
        let frame = |millis: u64, text: &str| (Duration::from_millis(millis), text.to_owned());
        let picture = svg(&[
            frame(0, "n1 leader\nwrites: <1>"),
            frame(500, "n1 leader\nwrites: <2>"),
            frame(1000, "n1 dead\nwrites: <2>"),
        ]);
        let line =
            |text: &str| picture.lines().find(|line| line.contains(text)).unwrap_or_default().to_owned();
        assert!(
            line("n1 leader").contains("values=\"inline;none\" keyTimes=\"0;0.2500\" dur=\"4.0s\""),
            "{picture}"
        );
        assert!(line("&lt;2&gt;").contains("values=\"none;inline\" keyTimes=\"0;0.1250\""), "{picture}");
        assert!(line("n1 dead").contains("display=\"inline\""), "{picture}");
        assert_eq!(picture.matches("<text").count(), 4);
    }
}
