//! Command lines that messages advise, and that operators paste into a shell.
//!
//! Any client can choose the name of a log, such as `a;reboot`, and an admin may paste it. So every advised command
//! with a variable argument is a [`CommandLine`].

use std::fmt::{self, Display};

/// Stands for a value that cannot be pasted. It is a syntax error in a shell, so the command does not run.
const PLACEHOLDER: &str = "(type the name here)";

/// An `inkfast` command, which is displayed so that a POSIX shell passes each argument on unchanged.
///
/// The arguments keep their order. But if a positional argument begins with a dash, the options come first, and the
/// positional arguments follow after `--`.
#[derive(Clone, Debug)]
#[must_use]
pub struct CommandLine {
    subcommand: &'static str,
    arguments: Vec<Argument>,
    has_separator: bool,
}

/// An argument that is quoted already.
#[derive(Clone, Debug)]
struct Argument {
    text: String,
    is_positional: bool,
}

impl CommandLine {
    /// Begins a command line with a subcommand such as `log roll`.
    pub const fn new(subcommand: &'static str) -> Self {
        Self { subcommand, arguments: Vec::new(), has_separator: false }
    }

    /// Adds a positional argument.
    pub fn arg(self, value: impl Display) -> Self {
        let value = value.to_string();
        self.positional(&value, word(&value))
    }

    /// Adds a positional argument that always has quotes, so that an operator can add a `*` to it.
    pub fn pattern(self, value: &str) -> Self {
        let word = word(value);
        let quoted = if word == value { format!("'{word}'") } else { word };
        self.positional(value, quoted)
    }

    /// Adds an option with a value.
    pub fn option(mut self, name: &'static str, value: impl Display) -> Self {
        self.arguments.push(Argument { text: option(name, value), is_positional: false });
        self
    }

    /// Adds an option without a value, such as `--yes`.
    pub fn flag(mut self, name: &str) -> Self {
        self.arguments.push(Argument { text: word(name), is_positional: false });
        self
    }

    /// Puts the positional arguments after `--`, even if none begins with a dash.
    pub const fn with_separator(mut self) -> Self {
        self.has_separator = true;
        self
    }

    fn positional(mut self, value: &str, text: String) -> Self {
        if value.starts_with('-') {
            self.has_separator = true;
        }
        self.arguments.push(Argument { text, is_positional: true });
        self
    }
}

impl Display for CommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "inkfast {}", self.subcommand)?;
        // The separator is `--`. After it, an argument that begins with a dash is not parsed as an option.
        let mut after_separator = Vec::new();
        for Argument { text, is_positional } in &self.arguments {
            if self.has_separator && *is_positional {
                after_separator.push(text.as_str());
            } else {
                write!(f, " {text}")?;
            }
        }
        if self.has_separator {
            write!(f, " -- {}", after_separator.join(" "))?;
        }
        Ok(())
    }
}

/// Returns an option with its value, for advice that is only a part of a command line.
pub fn option(name: &'static str, value: impl Display) -> String {
    let value = value.to_string();
    // As an argument of its own, a value that begins with a dash would be parsed as another option.
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{name}{separator}{}", word(value))
}

/// Returns a value as one word of a shell, with quotes only if it needs them.
///
/// A message cannot show every value so that it can be pasted: the output escapes an unprintable character, and a
/// backtick would end the advice within its message. Such a value becomes a placeholder, and not another value.
pub fn word(value: impl Display) -> String {
    let value = value.to_string();
    match shlex::try_quote(&value) {
        Ok(quoted) if !value.contains('`') && !value.contains(is_unprintable) => {
            quoted.into_owned()
        }
        _ => PLACEHOLDER.to_owned(),
    }
}

/// Returns whether a character could alter a terminal, break a line or reorder it.
pub fn is_unprintable(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::io::Write;
    use std::process::{Command, Stdio};

    use super::*;

    /// Types a script into a shell in which `inkfast` prints its arguments, and returns these.
    fn arguments_in(shell: &str, script: &str) -> Vec<String> {
        let mut command = Command::new(shell);
        command.env("HISTFILE", "").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut input = child.stdin.take().unwrap();
        if shell == "bash" {
            // This expands `!`, as at a terminal.
            writeln!(input, "set -o history -o histexpand").unwrap();
        }
        writeln!(input, "inkfast() {{ printf '%s\\0' \"$@\"; }}\n{script}").unwrap();
        drop(input);
        let printed = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
        printed.split_terminator('\0').map(str::to_owned).collect()
    }

    #[test]
    fn a_shell_passes_every_value_on_unchanged() {
        let mut values = Vec::from(
            ["", "a;echo b", "$(echo a)", "!!'echo !a'!!", r"\';echo a;'", "{a,b}", "\u{e4}"]
                .map(str::to_owned),
        );
        for character in ' '..='~' {
            if character != '`' && character != '-' {
                values.push(character.to_string());
                values.push(format!("{character}a{character}{character}b"));
            }
        }
        let mut script = String::new();
        let mut expected = Vec::new();
        for value in &values {
            let line = CommandLine::new("log").arg(value).option("--as", value).to_string();
            assert!(!line.contains('`') && !line.contains(is_unprintable), "{line}");
            script += &format!("{line}\n");
            expected.extend(["log", value, "--as", value]);
        }
        for shell in ["sh", "bash"] {
            assert_eq!(arguments_in(shell, &script), expected, "{shell}");
        }
    }

    #[test]
    fn a_command_with_a_value_that_cannot_be_pasted_does_not_run() {
        for value in ["a\necho b\n", "`echo a`", "a\u{202e}", "\u{1b}", "\0"] {
            let line = CommandLine::new("log").arg(value).to_string();
            assert!(!line.contains('`') && !line.contains(is_unprintable), "{line}");
            for shell in ["sh", "bash"] {
                assert_eq!(arguments_in(shell, &line), [""; 0], "{shell}");
            }
        }
    }

    #[test]
    fn only_a_value_with_a_leading_dash_changes_the_form() {
        for (log, cursor, expected) in [
            ("eu/orders-1", "billing", "eu/orders-1 --delete billing"),
            ("-x", "billing", "--delete billing -- -x"),
            ("orders", "-a b", "orders --delete='-a b'"),
            ("--", "--help", "--delete=--help -- --"),
        ] {
            let line = CommandLine::new("log cursors").arg(log).option("--delete", cursor);
            assert_eq!(line.to_string(), format!("inkfast log cursors {expected}"));
        }
    }
}
