//! Replays recorded sessions of Nomad's CLI, and compares the output.

use std::path::{Path, PathBuf};

use nomadd_tests::ctl::{CommandOutput, ctl_with_input};
use nomadd_tests::{Agent, wait_until};

/// The timeout of one command; one that monitors an evaluation or deployment could otherwise wait forever.
const COMMAND_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(180);

/// A directory of recorded commands, replayed against an agent.
pub struct RecordedSession<'a> {
    pub agent: &'a Agent,
    /// Passed as `-token` unless it is empty.
    pub token: String,
    directory: PathBuf,
}

/// One recorded command.
struct Recording {
    args: Vec<String>,
    stdin: String,
    stdout: String,
    stderr: String,
    code: i32,
}

fn is_id(word: &str) -> bool {
    matches!(word.len(), 8 | 36) && word.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
}

/// A line without what differs between runs: IDs, times, ages and column widths.
fn normalize(line: &str) -> String {
    let normalize_part = |part: &str| {
        let word = part.trim_end_matches(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        let is_age = word.starts_with(|c: char| c.is_ascii_digit()) && word.ends_with(['s', 'm']);
        match word.find("periodic-").or(word.find("dispatch-")) {
            Some(start) => word[start..].chars().filter(|c| !c.is_ascii_hexdigit()).collect(),
            None if is_id(word) || is_age => "*".to_owned(),
            None => part.to_owned(),
        }
    };
    let is_time = |word: &&str| {
        word.starts_with(|c: char| c.is_ascii_digit()) && word.matches([':', '-']).count() >= 2 && !is_id(word)
    };
    let normalize_word = |word: &str| word.split_inclusive(['"', '/', '(']).map(normalize_part).collect::<String>();
    line.split_whitespace().filter(|word| !is_time(word)).map(normalize_word).collect::<Vec<_>>().join(" ")
}

/// The lines that are compared. After `==> Monitoring` only the results count, since the progress lines depend on
/// timing.
fn comparable_lines(text: &str, line_prefixes: &[&str]) -> Vec<String> {
    let lines: Vec<String> = text.lines().map(normalize).filter(|line| !line.is_empty()).collect();
    let monitor_start = lines.iter().position(|line| line.starts_with("==> Monitoring")).unwrap_or(lines.len());
    let is_final =
        |index: usize| matches!(&*lines[index], "Status = successful" | "Status = failed" | "Status = cancelled");
    let is_result = |index: usize| {
        index < monitor_start
            || lines[index].contains("finished with")
            || is_final(index)
            || is_final(index.saturating_sub(1))
    };
    let is_compared = |line: &String| {
        !line.contains("Index")
            && !line.contains("-check-index")
            && (line_prefixes.is_empty() || line_prefixes.iter().any(|key| line.starts_with(key)))
    };
    (0..lines.len()).filter(|index| is_result(*index)).map(|index| lines[index].clone()).filter(is_compared).collect()
}

impl Recording {
    fn parse(text: &str, id: &str) -> Self {
        let (command, rest) = text.split_once('\n').unwrap();
        let (rest, code) = rest.rsplit_once("[exit ").unwrap();
        let (rest, stderr) = rest.split_once("[stderr]\n").unwrap_or((rest, ""));
        let (stdin, stdout) = rest.split_once("[stdout]\n").unwrap_or(("", rest));
        let stdin = stdin.trim_start_matches("[stdin]\n").trim_end_matches("\n[no newline at end]\n");
        let mut is_quoted = false;
        let args = command.trim_start_matches("$ nomad ").split(|c| {
            is_quoted ^= c == '"';
            c == ' ' && !is_quoted
        });
        let substitute_id = |word: &str| match word.rsplit('=').next().unwrap() {
            value
                if !id.is_empty() && (is_id(value) || value.contains("/periodic-") || value.contains("/dispatch-")) =>
            {
                word.replace(value, id)
            }
            _ => word.replace('"', ""),
        };
        Self {
            args: args.map(substitute_id).collect(),
            stdin: stdin.to_owned(),
            stdout: stdout.to_owned(),
            stderr: stderr.to_owned(),
            code: code.trim_end().trim_end_matches(']').parse().unwrap(),
        }
    }

    /// An error must contain the recorded cause; nomadctl may append advice.
    fn compare(&self, output: &CommandOutput, line_prefixes: &[&str]) -> Result<(), String> {
        let last_error_line = self
            .stderr
            .lines()
            .rfind(|line| !line.trim().is_empty() && !line.starts_with("==> View"))
            .unwrap_or_default();
        // nomadctl omits this wrapper around validation errors.
        let last_error_line = ["400", "500"].iter().fold(last_error_line.to_owned(), |line, code| {
            line.replace(&format!("Unexpected response code: {code} ("), "")
        });
        let cause = normalize(last_error_line.trim_start_matches("\t* ").trim_end_matches(')'));
        let has_cause = line_prefixes == ["-"]
            || output.stderr.lines().any(|line| normalize(line).contains(&cause))
            || cause.is_empty();
        let (expected, actual) =
            (comparable_lines(&self.stdout, line_prefixes), comparable_lines(&output.stdout, line_prefixes));
        if output.code == self.code && has_cause && actual == expected {
            return Ok(());
        }
        Err(format!(
            "{:?}: expected exit code {}, {cause:?} and {expected:#?}\ngot {actual:#?} from {output:?}",
            self.args, self.code
        ))
    }
}

impl<'a> RecordedSession<'a> {
    /// Copies the recording's job files to the agent's directory. Returns `None` if the recordings are missing.
    pub fn open(name: &str, agent: &'a Agent) -> Option<Self> {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/peer/cli").join(name);
        let Ok(files) = directory.join("files").read_dir() else {
            nomadd_testkit::skip("the recorded sessions are missing");
            return None;
        };
        for file in files.map(Result::unwrap) {
            std::fs::write(agent.path().join(file.file_name()), std::fs::read(file.path()).unwrap()).unwrap();
        }
        Some(Self { agent, token: String::new(), directory })
    }

    fn recording(&self, number: u32, id: &str) -> Recording {
        let mut files = self.directory.read_dir().unwrap().map(Result::unwrap);
        let file = files.find(|file| file.file_name().to_string_lossy().starts_with(&format!("{number:03}-"))).unwrap();
        Recording::parse(&std::fs::read_to_string(file.path()).unwrap(), id)
    }

    /// Runs a command with the session's token.
    pub async fn ctl(&self, args: &[&str], input: &str) -> CommandOutput {
        let token = ["-token", &self.token];
        let args = [if self.token.is_empty() { &[][..] } else { &token }, args].concat();
        let address = self.agent.address();
        let finished =
            tokio::time::timeout(COMMAND_TIMEOUT, ctl_with_input(&address, &args, self.agent.path(), input)).await;
        finished.unwrap_or_else(|_| panic!("{args:?} did not exit within {COMMAND_TIMEOUT:?}"))
    }

    async fn try_replay(&self, recording: &Recording, line_prefixes: &[&str]) -> Result<String, String> {
        let output = self.ctl(&recording.args.iter().map(String::as_str).collect::<Vec<_>>(), &recording.stdin).await;
        recording.compare(&output, line_prefixes).map(|()| output.stdout)
    }

    /// Runs each recorded command once; its whole output and exit code must match the recording.
    pub async fn replay(&self, numbers: &[u32]) {
        for number in numbers {
            self.replay_with(*number, "", &[]).await;
        }
    }

    /// Runs one command with `id` in place of the recorded ID. Unless `line_prefixes` is empty, only lines that start
    /// with one of them are compared; `["-"]` compares only the exit code.
    pub async fn replay_with(&self, number: u32, id: &str, line_prefixes: &[&str]) -> String {
        self.try_replay(&self.recording(number, id), line_prefixes)
            .await
            .unwrap_or_else(|difference| panic!("{number}: {difference}"))
    }

    /// Like `replay_with` for a read-only command, which is repeated until the cluster reaches the recorded state.
    pub async fn replay_until_match(&self, number: u32, id: &str, line_prefixes: &[&str]) -> String {
        let recording = self.recording(number, id);
        wait_until(&format!("the state of recording {number}"), || self.try_replay(&recording, line_prefixes)).await
    }
}
