use super::*;

fn text(page: Page, format: Format) -> String {
    page.into_chunks(format).collect()
}

#[test]
fn equal_series_are_added_and_label_values_are_escaped() {
    let mut page = Page::default();
    page.counter("a_total", "A.", &[("group", &"x\"\\\ny")], 2.0);
    page.counter("a_total", "A.", &[("group", &"x\"\\\ny")], 5.0);
    page.gauge("b", "B.", &[], -0.5);
    let expected = "# HELP a_total A.\n# TYPE a_total counter\na_total{group=\"x\\\"\\\\\\ny\"} 7\n\
                    # HELP b B.\n# TYPE b gauge\nb -0.5\n";
    assert_eq!(text(page, Format::Text), expected);
}

#[test]
fn a_large_family_is_split_into_chunks_with_one_header() {
    let mut page = Page::default();
    (0..1_000).for_each(|topic| page.gauge("size", "Size.", &[("topic", &topic)], 1.0));
    let chunks: Vec<_> = page.into_chunks(Format::OpenMetrics).collect();
    assert!(chunks.iter().all(|chunk| chunk.lines().count() <= 258));
    let all = chunks.concat();
    assert_eq!(all.lines().filter(|line| line.starts_with("size{")).count(), 1_000);
    let comments: Vec<_> = all.lines().filter(|line| line.starts_with('#')).collect();
    assert_eq!(comments, ["# HELP size Size.", "# TYPE size gauge", "# EOF"]);
}

#[test]
fn histograms_are_cumulative_and_only_open_metrics_has_exemplars() {
    let page = || {
        let mut page = Page::default();
        for (api, id, wall_ms) in [("a", "new", 2_500), ("b", "other", 1_000), ("a", "old", 1_000)]
        {
            let exemplars = vec![Exemplar { label: ("id", id.into()), value: 0.3, wall_ms }];
            let histogram =
                Histogram { bounds: &[0.1, 0.5], counts: vec![1, 1, 0], sum: 0.375, exemplars };
            page.histogram("t_seconds", "T.", &[("api", &api)], histogram);
        }
        page
    };
    let open = text(page(), Format::OpenMetrics);
    for line in [
        "t_seconds_bucket{le=\"0.1\",api=\"a\"} 2\n",
        "t_seconds_bucket{le=\"0.5\",api=\"a\"} 4 # {id=\"new\"} 0.3 2.500\n",
        "t_seconds_bucket{le=\"0.5\",api=\"b\"} 2 # {id=\"other\"} 0.3 1.000\n",
        "t_seconds_count{api=\"a\"} 4\n",
        "t_seconds_sum{api=\"a\"} 0.75\n",
    ] {
        assert!(open.contains(line), "{line} is missing from {open}");
    }
    let classic = text(page(), Format::Text);
    assert!(classic.contains("le=\"+Inf\"") && !classic.contains("id="), "{classic}");
}

#[test]
fn the_accept_header_selects_the_format() {
    for (accept, expected) in [
        ("application/openmetrics-text;version=1.0.0,text/plain;q=0.5", Format::OpenMetrics),
        ("text/plain, application/openmetrics-text; q=0", Format::Text),
        ("*/*", Format::Text),
    ] {
        assert_eq!(Format::accepted(Some(accept.as_bytes())), expected, "{accept}");
    }
    assert_eq!(Format::accepted(None), Format::Text);
}
