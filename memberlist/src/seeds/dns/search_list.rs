//! Expands a name with the host's search list, in the same order as glibc.

use std::collections::HashSet;

use hickory_resolver::config::ResolverConfig;
use hickory_resolver::proto::rr::Name;

/// An absolute name to query.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) name: Name,
    /// Whether this is the name as the user wrote it, without a suffix.
    pub(super) is_as_given: bool,
}

pub(super) struct SearchList {
    suffixes: Vec<Name>,
    /// A name with at least this many dots is tried as given before any suffix.
    ndots: usize,
}

impl SearchList {
    pub(super) fn new(config: &ResolverConfig, ndots: usize) -> Self {
        let mut suffixes = config.search().to_vec();
        // On Unix, the host's domain is only the default search list. On Windows, it's the primary
        // suffix, which hickory reports as the root if there is none.
        if suffixes.is_empty() || cfg!(windows) {
            suffixes.splice(..0, config.domain().filter(|domain| !domain.is_root()).cloned());
        }
        Self { suffixes, ndots }
    }

    /// Returns the names to try, in order.
    pub(super) fn expand(&self, name: &Name) -> Vec<Candidate> {
        let mut as_given = name.clone();
        as_given.set_fqdn(true);

        let mut names = Vec::new();
        if name.iter().count() > self.ndots || name.is_localhost() {
            names.push(as_given.clone());
        }
        if !name.is_fqdn() {
            // This skips names that get too long, which can't exist.
            names.extend(self.suffixes.iter().flat_map(|it| name.clone().append_domain(it)));
        }
        names.push(as_given.clone());

        let mut seen = HashSet::new();
        let mut candidates = Vec::new();
        for name in names {
            if seen.insert(name.clone()) {
                candidates.push(Candidate { is_as_given: name == as_given, name });
            }
        }
        candidates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(domain: Option<&str>, search: &str, ndots: usize, name: &str) -> String {
        let parse = |text: &str| Name::from_str_relaxed(text).unwrap();
        let search = search.split_whitespace().map(parse).collect();
        let config = ResolverConfig::from_parts(domain.map(parse), search, Vec::new());
        let candidates = SearchList::new(&config, ndots).expand(&parse(name));
        candidates.iter().map(|it| it.name.to_utf8()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn ndots_decides_when_the_name_is_tried_as_given() {
        for (search, ndots, name, expected) in [
            ("x y", 1, "a", "a.x. a.y. a."),
            ("x y", 1, "a.b", "a.b. a.b.x. a.b.y."),
            ("x y", 2, "a.b", "a.b.x. a.b.y. a.b."),
            ("x y", 0, "a", "a. a.x. a.y."),
            ("x y", 5, "a.b.", "a.b."),
            ("x . y X.", 1, "a", "a.x. a. a.y."),
            ("x", 1, "localhost", "localhost. localhost.x."),
            ("", 1, "a", "a."),
        ] {
            assert_eq!(expand(None, search, ndots, name), expected, "{search}, ndots:{ndots}");
        }
    }

    #[test]
    fn the_domain_only_replaces_an_empty_search_list_except_on_windows() {
        assert_eq!(expand(Some("own"), "", 1, "a"), "a.own. a.");
        assert_eq!(expand(Some("."), "x", 1, "a"), "a.x. a.");
        let expected = if cfg!(windows) { "a.own. a.x. a." } else { "a.x. a." };
        assert_eq!(expand(Some("own"), "x", 1, "a"), expected);
    }

    #[test]
    fn a_suffix_that_makes_the_name_too_long_is_skipped() {
        let name = vec!["a".repeat(60); 4].join(".");
        let search = format!("{} x", "b".repeat(60));
        assert_eq!(expand(None, &search, 5, &name), format!("{name}.x. {name}."));
    }
}
