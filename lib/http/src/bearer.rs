//! The scheme `Bearer` of the header `Authorization`.

/// The token in the value of the header, if its scheme is `Bearer`. HTTP allows a scheme in any case.
#[must_use]
pub fn bearer_token(authorization: &str) -> Option<&str> {
    let (scheme, token) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_has_any_case_and_the_token_keeps_its_own() {
        for value in ["Bearer aB", "bearer aB", "BEARER aB", "Bearer  aB "] {
            assert_eq!(bearer_token(value), Some("aB"), "{value}");
        }
        for value in ["", "aB", "Bearer", "BeareraB", "Basic aB"] {
            assert_eq!(bearer_token(value), None, "{value}");
        }
    }
}
