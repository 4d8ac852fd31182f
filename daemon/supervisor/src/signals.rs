//! Converts between signal names and numbers, and lists the signals that a node reports. Input may use any letter case,
//! omit `SIG`, or be a number.

/// The names and numbers of this platform's signals that a job may use.
const SIGNALS: [(&str, i32); 31] = [
    ("SIGABRT", libc::SIGABRT),
    ("SIGALRM", libc::SIGALRM),
    ("SIGBUS", libc::SIGBUS),
    ("SIGCHLD", libc::SIGCHLD),
    ("SIGCONT", libc::SIGCONT),
    ("SIGFPE", libc::SIGFPE),
    ("SIGHUP", libc::SIGHUP),
    ("SIGILL", libc::SIGILL),
    ("SIGINT", libc::SIGINT),
    ("SIGIO", libc::SIGIO),
    ("SIGIOT", libc::SIGIOT),
    ("SIGKILL", libc::SIGKILL),
    ("SIGPIPE", libc::SIGPIPE),
    ("SIGPROF", libc::SIGPROF),
    ("SIGQUIT", libc::SIGQUIT),
    ("SIGSEGV", libc::SIGSEGV),
    ("SIGSTOP", libc::SIGSTOP),
    ("SIGSYS", libc::SIGSYS),
    ("SIGTERM", libc::SIGTERM),
    ("SIGTRAP", libc::SIGTRAP),
    ("SIGTSTP", libc::SIGTSTP),
    ("SIGTTIN", libc::SIGTTIN),
    ("SIGTTOU", libc::SIGTTOU),
    ("SIGURG", libc::SIGURG),
    ("SIGUSR1", libc::SIGUSR1),
    ("SIGUSR2", libc::SIGUSR2),
    ("SIGWINCH", libc::SIGWINCH),
    ("SIGXCPU", libc::SIGXCPU),
    ("SIGXFSZ", libc::SIGXFSZ),
    ("SIGPWR", libc::SIGPWR),
    ("SIGVTALRM", libc::SIGVTALRM),
];

/// The number of a signal's name, in any letter case, with or without `SIG`, or of a plain number in 1 … 64.
pub fn parse_signal(name: &str) -> Option<i32> {
    if let Ok(number) = name.parse() {
        return Some(number).filter(|number| (1..=64).contains(number));
    }
    let upper = name.to_ascii_uppercase();
    let full_name = if upper.starts_with("SIG") { upper } else { format!("SIG{upper}") };
    // Real-time signals, which systemd images use. The C library reserves the first two.
    let offset =
        |prefix: &str| full_name.strip_prefix(prefix)?.parse::<i32>().ok().filter(|offset| (0..=30).contains(offset));
    if let Some(number) =
        offset("SIGRTMIN+").map(|offset| 34 + offset).or(offset("SIGRTMAX-").map(|offset| 64 - offset))
    {
        return Some(number);
    }
    SIGNALS.iter().find(|(candidate, _)| *candidate == full_name).map(|(_, number)| *number)
}

/// The name of a signal's number.
pub fn name(number: i32) -> Option<&'static str> {
    SIGNALS.iter().find(|(_, candidate)| *candidate == number).map(|(name, _)| *name)
}

/// All names, sorted: the value of the attribute `os.signals` when joined by commas.
pub fn names() -> Vec<&'static str> {
    let mut names: Vec<_> = SIGNALS.iter().map(|(name, _)| *name).collect();
    names.sort_unstable();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_all_name_forms_and_rejects_unknown_signals() {
        for form in ["SIGTERM", "sigterm", "TERM", "15"] {
            assert_eq!(parse_signal(form), Some(15), "{form}");
        }
        for unknown in ["", "SIG", "SIGNOPE", "0", "65", "-1"] {
            assert_eq!(parse_signal(unknown), None, "{unknown}");
        }
        assert_eq!(name(2), Some("SIGINT"));
    }
}
