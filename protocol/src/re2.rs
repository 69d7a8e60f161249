//! Parses clients' regular expressions in RE2 syntax, which KIP-848 and KIP-1152 specify.
//!
//! The parser is that of `regex-syntax`. It differs from RE2 mainly in that its `\w`, `\d`, `\s`
//! and `\b` cover Unicode, so those are first replaced by their ASCII forms. That also keeps the
//! automata small, and a DFA can test only ASCII word boundaries.

use std::ops::Range;

use regex_syntax::ast::parse::ParserBuilder;
use regex_syntax::ast::{
    self, AssertionKind, Ast, ClassPerl, ClassPerlKind, ClassSetBinaryOp, ClassSetItem, Flag,
    LiteralKind, Span,
};
use regex_syntax::hir::Hir;
use regex_syntax::hir::translate::TranslatorBuilder;

const PATTERN_BYTES_MAX: usize = 4096;
/// Maximum number of character classes in a pattern that ignores case. Case folding visits every
/// code point of a class, which takes milliseconds for a class such as `[\s\S]`.
const FOLDED_CLASSES_MAX: usize = 64;

/// Why a regular expression is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The parser's description of the mistake.
    #[error("{0}")]
    Syntax(String),
    /// The pattern has more than 4,096 bytes.
    #[error("the pattern has more than {PATTERN_BYTES_MAX} bytes")]
    TooLong,
    /// The pattern ignores case and has more than 64 character classes.
    #[error("a pattern that ignores case may have at most {FOLDED_CLASSES_MAX} character classes")]
    TooManyClasses,
}

/// Parses a regular expression. This can take about a second, so do not call it on a shard. The
/// parsed expression may match bytes that are not UTF-8.
///
/// # Errors
/// The syntax is invalid, or the pattern exceeds a limit.
pub fn parse(pattern: &str) -> Result<Hir, PatternError> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(PatternError::TooLong);
    }
    let to_ast = |text: &str| {
        let ast = ParserBuilder::new().octal(true).build().parse(text);
        ast.map_err(|error| PatternError::Syntax(error.kind().to_string()))
    };
    let mut ascii = pattern.to_owned();
    let replacements = ast::visit(&to_ast(pattern)?, Visitor::default())?;
    for (range, replacement) in replacements.into_iter().rev() {
        ascii.replace_range(range, &replacement);
    }
    let hir = TranslatorBuilder::new().utf8(false).build().translate(&ascii, &to_ast(&ascii)?);
    hir.map_err(|error| PatternError::Syntax(error.kind().to_string()))
}

/// Lists the replacements from left to right, and enforces [`FOLDED_CLASSES_MAX`].
#[derive(Default)]
struct Visitor {
    replacements: Vec<(Range<usize>, String)>,
    ignores_case: bool,
    classes: usize,
}

impl Visitor {
    fn replace(&mut self, span: Span, text: &str) {
        self.replacements.push((span.start.offset..span.end.offset, text.to_owned()));
    }

    fn replace_class(&mut self, class: &ClassPerl) {
        let members = match class.kind {
            ClassPerlKind::Digit => "0-9",
            ClassPerlKind::Space => r"\t\n\f\r\x20",
            ClassPerlKind::Word => "0-9A-Za-z_",
        };
        let negation = if class.negated { "^" } else { "" };
        self.replace(class.span, &format!("[{negation}{members}]"));
    }
}

impl ast::Visitor for Visitor {
    type Output = Vec<(Range<usize>, String)>;
    type Err = PatternError;

    fn finish(self) -> Result<Self::Output, PatternError> {
        if self.ignores_case && self.classes > FOLDED_CLASSES_MAX {
            return Err(PatternError::TooManyClasses);
        }
        Ok(self.replacements)
    }

    fn visit_pre(&mut self, ast: &Ast) -> Result<(), PatternError> {
        let flags = match ast {
            Ast::Flags(set) => Some(&set.flags),
            Ast::Group(group) => group.flags(),
            _ => None,
        };
        self.ignores_case |=
            flags.and_then(|it| it.flag_state(Flag::CaseInsensitive)) == Some(true);
        match ast {
            Ast::ClassUnicode(_) | Ast::ClassBracketed(_) => self.classes += 1,
            Ast::ClassPerl(class) => self.replace_class(class),
            // As in RE2, `\0` and `\12` are octal escapes, but `\1` is not.
            Ast::Literal(it)
                if it.kind == LiteralKind::Octal
                    && it.span.end.offset - it.span.start.offset == 2
                    && it.c != '\0' =>
            {
                return Err(PatternError::Syntax("backreferences are not supported".to_owned()));
            }
            Ast::Assertion(it) => match it.kind {
                AssertionKind::WordBoundary => self.replace(it.span, r"(?-u:\b)"),
                AssertionKind::NotWordBoundary => self.replace(it.span, r"(?-u:\B)"),
                AssertionKind::WordBoundaryStartAngle => self.replace(it.span, r"\x3c"),
                AssertionKind::WordBoundaryEndAngle => self.replace(it.span, r"\x3e"),
                _ => {}
            },
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), PatternError> {
        match item {
            ClassSetItem::Unicode(_) | ClassSetItem::Bracketed(_) => self.classes += 1,
            ClassSetItem::Perl(class) => self.replace_class(class),
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_binary_op_pre(&mut self, _: &ClassSetBinaryOp) -> Result<(), PatternError> {
        self.classes += 2;
        Ok(())
    }
}
