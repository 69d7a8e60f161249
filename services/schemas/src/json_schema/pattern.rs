//! Bounds the work that a regular expression of a JSON Schema causes, without compiling it.

use regex_syntax::ast::parse::Parser;
use regex_syntax::ast::{Ast, RepetitionKind, RepetitionRange};

const COMPILE_STEPS: usize = 10_000;
/// Case folding visits every code point of a class, which takes milliseconds.
const FOLDED_CLASS_STEPS: usize = 40_000;
/// An upper bound for [`positions`]: a larger pattern exceeds the size limit when it is compiled.
const POSITIONS_MAX: usize = 50_000;

/// The steps in compiling `pattern`.
pub(super) fn compile_steps(pattern: &str) -> usize {
    // ECMA-262 has no such flags. With `x`, further flags can be written in other ways.
    let has_flags = pattern.split("(?").skip(1).any(|rest| {
        let mut flags = rest.chars().take_while(|it| it.is_ascii_alphabetic() || *it == '-');
        flags.any(|it| matches!(it, 'i' | 'u' | 'x'))
    });
    // Each class, and each operation on classes, has one of these characters.
    let classes = if has_flags { pattern.matches(['[', '\\', '-', '&', '~']).count() } else { 0 };
    COMPILE_STEPS + pattern.len() + classes * FOLDED_CLASS_STEPS
}

/// The characters and classes of `pattern`, with counted repetitions expanded. A search may have to
/// advance each of them for each byte of the text.
pub(super) fn positions(pattern: &str) -> usize {
    Parser::new().parse(pattern).map_or(POSITIONS_MAX, |ast| count(&ast))
}

/// The parser limits the depth of the recursion.
fn count(ast: &Ast) -> usize {
    POSITIONS_MAX.min(match ast {
        Ast::Concat(it) => it.asts.iter().map(count).sum(),
        Ast::Alternation(it) => it.asts.iter().map(count).sum(),
        Ast::Group(it) => count(&it.ast),
        Ast::Repetition(it) => match it.op.kind {
            RepetitionKind::Range(
                RepetitionRange::Exactly(times)
                | RepetitionRange::AtLeast(times)
                | RepetitionRange::Bounded(_, times),
            ) => count(&it.ast).saturating_mul(times.max(1) as usize),
            _ => count(&it.ast),
        },
        _ => 1,
    })
}

#[test]
fn repetitions_are_expanded_and_flags_are_charged() {
    assert_eq!(
        ["a+b", "(ab|c){2,10}", "(a{999}){999}", "("].map(positions),
        [2, 30, 50_000, 50_000]
    );
    assert_eq!([r"(?:i)\w", r"(?i)\w"].map(compile_steps), [10_007, 50_006]);
}
