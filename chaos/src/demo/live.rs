//! The live view of `cargo demo`: `matriarchctl top`, and below it the rate of writes and their
//! longest outage. Two keys kill a node and start it again; all others go to `top`.

use std::io::{IsTerminal, Read, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use matriarch_dcs::Moment;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::sync::mpsc;

use crate::cluster::Cluster;
use crate::cluster::node::ClusterNode;
use crate::cluster::spec::{HaProgram, StoreSpec};
use crate::demo::{self, DemoCluster};
use crate::workload::Workload;

/// Time between two updates on a terminal.
const FRAME_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two updates in a file or pipe.
const SLOW_FRAME: Duration = Duration::from_secs(5);
/// Columns and lines of `top`, if the terminal is not smaller.
pub(super) const SIZE: (usize, usize) = (110, 17);
const KEYS: &str = "demo: x kills the leader's node, r starts it again";

/// Runs the demo until `q`, Ctrl-C or SIGTERM.
///
/// # Errors
/// If the cluster cannot be started.
pub async fn watch(program: HaProgram, store: StoreSpec) -> anyhow::Result<()> {
    let mut term = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    let shown = async {
        demo::prepare(program, store).await?;
        let stage = DemoCluster::set(program, store).await?;
        println!("\n{}\n", stage.how_to_connect());
        show(&stage).await
    };
    let ended = tokio::select! {
        ended = shown => ended,
        _ = tokio::signal::ctrl_c() => Ok(()),
        _ = term.recv() => Ok(()),
    };
    println!("stopping everything");
    ended
}

async fn show(stage: &DemoCluster) -> anyhow::Result<()> {
    let terminal = std::io::stdout().is_terminal();
    let _raw = (terminal && std::io::stdin().is_terminal()).then(Keys::on);
    let mut keys = read_keys();
    let (columns, lines) = terminal_size().filter(|_| terminal).unwrap_or((usize::MAX, usize::MAX));
    let mut view =
        LiveView::open(&stage.cluster, (SIZE.0.min(columns), SIZE.1.min(lines.saturating_sub(3))))?;
    let mut frame = tokio::time::interval(if terminal { FRAME_INTERVAL } else { SLOW_FRAME });
    let mut killed: Vec<&ClusterNode> = Vec::new();
    let (mut said, mut drawn) = (KEYS.to_owned(), 0);
    loop {
        tokio::select! {
            _ = frame.tick() => {
                let text = view.text(&stage.workload, &said);
                let mut out = std::io::stdout().lock();
                if terminal && drawn > 0 {
                    write!(out, "\x1b[{drawn}A")?;
                }
                for line in text.lines() {
                    // A longer line would take two lines of the terminal.
                    let line: String = line.chars().take(columns.saturating_sub(1)).collect();
                    writeln!(out, "{line}{}", if terminal { "\x1b[K" } else { "" })?;
                }
                drawn = text.lines().count();
            }
            runs = view.follow() => if !runs? {
                return Ok(());
            },
            Some(key) = keys.recv() => match key {
                b'x' => if let Some(leader) = stage.cluster.leader().await {
                    leader.kill();
                    killed.push(leader);
                    said = format!("demo: killed every process of {}; r starts it again", leader.name);
                },
                b'r' => {
                    killed.drain(..).try_for_each(ClusterNode::start)?;
                    KEYS.clone_into(&mut said);
                }
                other => view.press(other).await?,
            },
        }
    }
}

/// A running `matriarchctl top --batch`, its last picture, and what is needed for the rate of writes.
#[derive(Debug)]
pub(super) struct LiveView {
    top: Child,
    output: Lines<BufReader<ChildStdout>>,
    /// The last complete picture, and the part of the next one.
    pictures: (String, String),
    last: Option<(Moment, usize)>,
    start: Option<Moment>,
}

impl LiveView {
    /// Starts `top` with this number of columns and lines. It ends when this value is dropped.
    pub(super) fn open(cluster: &Cluster, (columns, lines): (usize, usize)) -> anyhow::Result<Self> {
        let mut command = cluster.controlling(&cluster.binary("matriarchctl"), &["top", "--batch"])?;
        command.env("COLUMNS", columns.to_string()).env("LINES", lines.to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let started = tokio::process::Command::from(command).kill_on_drop(true).spawn();
        let mut top = started.context("start matriarchctl top")?;
        let output = BufReader::new(top.stdout.take().context("top has no output")?).lines();
        Ok(Self { top, output, pictures: Default::default(), last: None, start: None })
    }

    /// Reads the next line of `top`. Returns false if it was ended with its key.
    pub(super) async fn follow(&mut self) -> anyhow::Result<bool> {
        match self.output.next_line().await? {
            Some(line) if line == "\x0c" => self.pictures.0 = std::mem::take(&mut self.pictures.1),
            Some(line) => self.pictures.1.extend([&line, "\n"]),
            None => {
                let status = self.top.wait().await?;
                anyhow::ensure!(status.success(), "matriarchctl top has ended with {status}");
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn press(&mut self, key: u8) -> anyhow::Result<()> {
        Ok(self.top.stdin.as_mut().context("top has no input")?.write_all(&[key]).await?)
    }

    /// The picture of `top`, the state of the writes, and what was done last.
    pub(super) fn text(&mut self, workload: &Workload, said: &str) -> String {
        let writes = self.writes(workload);
        format!("{}{writes}\n{said}", self.pictures.0)
    }

    fn writes(&mut self, workload: &Workload) -> String {
        let (now, acked) = (Moment::now(), workload.acked());
        let start = *self.start.get_or_insert(now);
        let (then, before) = self.last.replace((now, acked)).unwrap_or((now, acked));
        let span = now.since(then).as_secs_f64();
        let rate = if span > 0.0 {
            f64::from(u32::try_from(acked - before).unwrap_or_default()) / span
        } else {
            0.0
        };
        let silent = workload.last_ack().map_or(Duration::ZERO, |ack| now.since(ack));
        let state = if silent > Duration::from_millis(500) {
            format!("OUT for {:.1} s", silent.as_secs_f64())
        } else {
            "going on".to_owned()
        };
        let longest = workload.outage_since(start).as_secs_f64();
        format!("writes: {state}, {rate:.0}/s, {acked} acknowledged, longest outage {longest:.2} s")
    }
}

/// Columns and lines of the terminal.
fn terminal_size() -> Option<(usize, usize)> {
    let said = stty(&["size"])?;
    let (lines, columns) = said.trim().split_once(' ')?;
    Some((columns.parse().ok()?, lines.parse().ok()?)).filter(|(columns, lines)| *columns > 0 && *lines > 0)
}

/// Reads single keys without Enter. Dropping it restores the terminal's settings.
#[derive(Debug)]
struct Keys {
    saved: String,
}

impl Keys {
    fn on() -> Self {
        let saved = stty(&["-g"]).unwrap_or_default();
        stty(&["-icanon", "-echo", "min", "1"]);
        Self { saved: saved.trim().to_owned() }
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        stty(&[if self.saved.is_empty() { "sane" } else { &self.saved }]);
    }
}

fn stty(args: &[&str]) -> Option<String> {
    let output = Command::new("stty").args(args).stdin(Stdio::inherit()).output().ok()?;
    String::from_utf8(output.stdout).ok()
}

/// Reads keys in a thread, because reading from a terminal blocks. It ends with the process.
fn read_keys() -> mpsc::UnboundedReceiver<u8> {
    let (send, receive) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        let mut buffer = [0; 16];
        while let Ok(count @ 1..) = std::io::stdin().read(&mut buffer) {
            // `top --batch` knows the arrow keys as letters. Other special keys are left out.
            let keys: &[u8] = match buffer.get(..count).unwrap_or_default() {
                [0x1b, _, b'A', ..] => b"k",
                [0x1b, _, b'B', ..] => b"j",
                [0x1b, _, ..] => b"",
                letters => letters,
            };
            if keys.iter().any(|key| send.send(*key).is_err()) {
                return;
            }
        }
    });
    receive
}
