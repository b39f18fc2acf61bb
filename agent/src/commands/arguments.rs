//! The arguments of a command: the rest of a line, or a list whose items stay whole.

/// The arguments that are not read yet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Arguments<'a> {
    /// Spaces separate words. The line does not start with a space.
    Line(&'a str),
    List(&'a [String]),
}

impl<'a> Arguments<'a> {
    pub(crate) fn of_line(line: &'a str) -> Self {
        Self::Line(line.trim_start())
    }

    /// Takes the next word or item.
    pub(crate) fn word(&mut self) -> Option<&'a str> {
        match *self {
            Self::Line(line) => {
                let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
                *self = Self::of_line(rest);
                Some(word).filter(|word| !word.is_empty())
            }
            Self::List(items) => {
                let (first, rest) = items.split_first()?;
                *self = Self::List(rest);
                Some(first)
            }
        }
    }

    /// Takes a name. In a line, quotes enclose a name with spaces.
    pub(crate) fn name(&mut self) -> Option<&'a str> {
        if let Self::Line(line) = *self
            && let Some((name, rest)) = line.strip_prefix('"').and_then(|it| it.split_once('"'))
        {
            *self = Self::of_line(rest);
            return Some(name);
        }
        self.word()
    }

    pub(crate) fn words(mut self) -> Vec<&'a str> {
        std::iter::from_fn(|| self.word()).collect()
    }

    /// Returns the rest as one string. A line keeps its spaces, and items are joined by one space.
    pub(crate) fn text(self) -> String {
        match self {
            Self::Line(line) => line.to_owned(),
            Self::List(items) => items.join(" "),
        }
    }
}
