//! Sets up logging to standard error, filtered by `CORELOG_LOG`.

use std::fmt::{self, Write as _};
use std::io::IsTerminal;

use tracing::field::Field;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt as _;
use tracing_subscriber::fmt::format::{self, Writer};

/// Logs events of `level` and above to standard error. `CORELOG_LOG` overrides the filter, using
/// `RUST_LOG` syntax such as `debug` or `info,broker=trace`.
///
/// Audit events are logged at every level; only a directive such as `audit=off` disables them.
pub(crate) fn to_stderr(level: &str) {
    // Of two directives for one target the later one applies.
    let with_audit = |directives: &str| format!("audit=info,{directives}");
    let wanted = std::env::var("CORELOG_LOG").ok().filter(|it| !it.is_empty());
    let filter = wanted.and_then(|directives| EnvFilter::try_new(with_audit(&directives)).ok());
    let installed = tracing_subscriber::fmt()
        .with_env_filter(filter.unwrap_or_else(|| EnvFilter::new(with_audit(level))))
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .fmt_fields(format::debug_fn(write_field).delimited(" "))
        .try_init();
    // A second call, as in tests, fails because a subscriber is already installed.
    drop(installed);
}

/// Writes a field or the message. Error texts can contain strings from clients, so everything is
/// escaped: no event can span two lines and forge an audit line.
fn write_field(writer: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    if field.name() != "message" {
        write!(writer, "{field}=")?;
    }
    write!(Escaped(writer), "{value:?}")
}

/// Escapes control characters and Unicode line separators.
struct Escaped<W>(W);

impl<W: fmt::Write> fmt::Write for Escaped<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|character| {
            if character.is_control() || matches!(character, '\u{2028}' | '\u{2029}') {
                write!(self.0, "{}", character.escape_default())
            } else {
                self.0.write_char(character)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_and_terminal_sequences_are_escaped() {
        let mut line = String::new();
        Escaped(&mut line).write_str("é\r\n\u{1b}[2K\u{85}\u{2028}\"").expect("a string");
        assert_eq!(line, r#"é\r\n\u{1b}[2K\u{85}\u{2028}""#);
    }
}
