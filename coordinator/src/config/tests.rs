use super::*;

#[test]
fn quorum_is_parsed_validated_and_sorted_by_id() {
    let quorum = Quorum::parse(" 3@c:3, 1@a.b:65535,2@[::1]:2 ,").unwrap();
    assert_eq!(quorum.to_string(), "1@a.b:65535,2@[::1]:2,3@c:3");
    let cases = [
        ("", "the list is empty"),
        ("a:1", "no coordinator ID"),
        ("0@a:1", "above 0"),
        ("x@a:1", "above 0"),
        ("1@a", "no HOST:PORT"),
        ("1@:5", "no HOST:PORT"),
        ("1@a:0", "no HOST:PORT"),
        ("1@a:70000", "no HOST:PORT"),
        ("1@a:1,1@b:1", "duplicate coordinator ID"),
        ("1@a:1,2@a:1", "duplicate address"),
        ("1@a:1,2@a:2,3@a:3,4@a:4,5@a:5,6@a:6,7@a:7,8@a:8,9@a:9,10@a:10", "more than 9"),
    ];
    for (text, why) in cases {
        let error = Quorum::parse(text).unwrap_err().to_string();
        assert!(error.contains(why), "{text}: {error}");
    }
}
