//! Finds the ends of the documents in a stream of JSON. It looks at each byte once, in whatever parts they
//! arrive. The parser judges what it finds.

/// The search for the end of one document.
#[derive(Default)]
pub(crate) struct Search {
    /// The bytes that it has looked at.
    len: usize,
    /// Open objects and arrays.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Search {
    /// The length of the first document in `buffer`, once that has its end. The next search then begins at the
    /// start of a buffer. Anything but an object or an array ends at its first byte.
    pub(crate) fn resume(&mut self, buffer: &[u8]) -> Option<usize> {
        while let Some(&byte) = buffer.get(self.len) {
            self.len += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' if self.is_in_string => self.is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => {}
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
            if self.depth == 0 && !byte.is_ascii_whitespace() {
                return Some(std::mem::take(self).len);
            }
        }
        None
    }

    /// Forgets the bytes so far if they are only white space, and returns their number.
    pub(crate) fn skip_space(&mut self) -> usize {
        if self.depth == 0 { std::mem::take(&mut self.len) } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_ends_at_the_same_byte_however_it_arrives() {
        let first = br#" {"a":[{"b":"}\"]\\"}],"c":"{"}"#;
        let both = [&first[..], b"\n{}"].concat();
        for arrived in 0..first.len() {
            let mut search = Search::default();
            assert_eq!(search.resume(&both[..arrived]), None);
            assert_eq!(search.resume(&both), Some(first.len()));
            assert_eq!(search.resume(&both[first.len()..]), Some(3));
        }
        assert_eq!(Search::default().resume(b" nonsense"), Some(2));
    }
}
