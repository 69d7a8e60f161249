//! Runs the text scenarios of all state machines.
//!
//! A line that starts with `> ` is a command, and the lines after it are its expected output. Blank
//! lines and lines that start with `#` are comments. A failing test prints the actual transcript,
//! which can replace the file if the new behaviour is intended.

use std::time::Duration;

/// Passes the words of each command in `scenario` to `run`, which returns the command's output.
///
/// # Panics
/// The resulting transcript differs from `scenario`.
pub(crate) fn check(name: &str, scenario: &str, mut run: impl FnMut(&[&str]) -> String) {
    let mut actual = String::new();
    for line in scenario.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            let output = run(&command.split_whitespace().collect::<Vec<_>>());
            actual.extend([line, "\n", &output]);
        } else if line.starts_with('#') || line.is_empty() {
            actual.extend([line, "\n"]);
        }
    }
    let line = 1 + actual.lines().zip(scenario.lines()).take_while(|(a, b)| a == b).count();
    assert!(actual == scenario, "{name}.txt differs at line {line}; actual:\n----\n{actual}----");
}

/// Defines one test for each name, which runs `scenarios/<name>.txt` next to the calling file.
///
/// The first argument creates the fixture. It needs a method `run(&mut self, words: &[&str])` that
/// appends the command's output to its field `out: String`.
macro_rules! scenarios {
    ($fixture:expr; $($name:ident)*) => {$(
        #[test]
        fn $name() {
            let mut fixture = $fixture;
            let scenario = include_str!(concat!("scenarios/", stringify!($name), ".txt"));
            $crate::scenario::check(stringify!($name), scenario, |words| {
                fixture.run(words);
                std::mem::take(&mut fixture.out)
            });
        }
    )*};
}
pub(crate) use scenarios;

/// The number of random runs for a state machine test: `long` if `CORELOG_LONG` is set, at most
/// 500 if `CORELOG_QUICK` is set, and otherwise `default`.
pub(crate) fn run_count(default: u64, long: u64) -> u64 {
    let is_set = |name| std::env::var_os(name).is_some();
    match (is_set("CORELOG_LONG"), is_set("CORELOG_QUICK")) {
        (true, _) => long,
        (false, true) => default.min(500),
        (false, false) => default,
    }
}

#[test]
#[should_panic(expected = "echo.txt differs at line 5")]
fn unexpected_output_fails_the_scenario() {
    check("echo", "# Comment.\n> a\na\n> b\nc\n", |words| format!("{}\n", words[0]));
}

/// Parses a duration such as `1.5s`.
pub(crate) fn seconds(text: &str) -> Duration {
    let number = text.strip_suffix('s').unwrap_or(text);
    Duration::from_secs_f64(number.parse().expect("a number of seconds"))
}

/// A small xorshift generator, so that each run is reproducible from its seed.
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % bound as u64) as usize
    }

    pub(crate) fn one_in(&mut self, odds: usize) -> bool {
        self.below(odds) == 0
    }
}
