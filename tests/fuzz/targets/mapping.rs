//! Fuzzes distinguished names from untrusted certificates and the principal mapping rules. No input
//! may cause a panic or take long.
#![no_main]

use libfuzzer_sys::fuzz_target;
use security::names::{MappingRules, distinguished_name};

fuzz_target!(|input: &[u8]| {
    let Some((&choice, message)) = input.split_first() else { return };
    if choice % 2 == 0 {
        if let Some(name) = distinguished_name(message) {
            assert_eq!(MappingRules::default().apply(&name), Some(name));
        }
        return;
    }
    let Some((rules, name)) = std::str::from_utf8(message).ok().and_then(|it| it.split_once('\n'))
    else {
        return;
    };
    match MappingRules::parse(rules) {
        Ok(parsed) => {
            let user = parsed.apply(name);
            // The first matching rule wins, so appending a rule does not change the result.
            if let (Some(user), Ok(more)) = (user, MappingRules::parse(&format!("{rules},DEFAULT")))
            {
                assert_eq!(more.apply(name), Some(user));
            }
        }
        Err(error) => {
            assert!(!error.to_string().contains('\n'), "the error must fit on one log line")
        }
    }
});
