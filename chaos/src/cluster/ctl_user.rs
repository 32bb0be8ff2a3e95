//! Runs `matriarchctl` with a login, and answers its questions.

use crate::cluster::{COMMAND_TIMEOUT, Cluster, process};

impl Cluster {
    /// Runs `matriarchctl` with the user name and password `user`.
    ///
    /// # Errors
    /// If it does not end in time.
    pub async fn matriarchctl_as(
        &self,
        user: (&str, &str),
        args: &[&str],
    ) -> anyhow::Result<process::ProgramOutput> {
        self.matriarchctl_answered(user, args, async { Ok(String::new()) }).await
    }

    /// The same, with an answer to its question.
    ///
    /// # Errors
    /// If it does not end in time, and the errors of `answer`.
    pub async fn matriarchctl_answered(
        &self,
        user: (&str, &str),
        args: &[&str],
        answer: impl Future<Output = anyhow::Result<String>>,
    ) -> anyhow::Result<process::ProgramOutput> {
        let mut command = self.controlling(&self.binary("matriarchctl"), args)?;
        command.env("MATRIARCHCTL_USER", user.0).env("MATRIARCHCTL_PASSWORD", user.1);
        process::end_after(command, COMMAND_TIMEOUT, answer).await
    }
}
