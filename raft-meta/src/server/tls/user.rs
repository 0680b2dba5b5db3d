//! The user that a client's certificate names: its common name, as etcd gets it from Go's `crypto/x509`.

use std::sync::Arc;

use x509_parser::asn1_rs::{Any, Class, FromDer, Tag};
use x509_parser::oid_registry::OID_X509_COMMON_NAME;

/// The subject comes from the library that has verified the certificate.
pub(super) fn user_of(certificate: &[u8]) -> Option<Arc<str>> {
    common_name(webpki::EndEntityCert::try_from(&certificate.into()).ok()?.subject()).map(Arc::from)
}

/// Extracts the common name from a subject, which is a list of sets of identifier and value pairs. The last
/// common name wins. Returns `None` if it is empty, or if any common name or the enclosing structure is
/// malformed.
///
/// `X509Name` is unsuitable, because it silently stops at a part that it cannot parse, so an earlier name
/// would win.
pub(crate) fn common_name(mut subject: &[u8]) -> Option<String> {
    let mut name = None;
    while !subject.is_empty() {
        let mut set = take(&mut subject, Tag::Set)?;
        while !set.is_empty() {
            let mut pair = take(&mut set, Tag::Sequence)?;
            if take(&mut pair, Tag::Oid)? == OID_X509_COMMON_NAME.as_bytes() {
                name = Some(text(&Any::from_der(pair).ok()?.1)?);
            }
        }
    }
    name.filter(|name| !name.is_empty())
}

/// Takes the first value of `der`, which must have this tag, and returns its content.
fn take<'a>(der: &mut &'a [u8], tag: Tag) -> Option<&'a [u8]> {
    let (rest, value) = Any::from_der(der).ok()?;
    *der = rest;
    (value.class() == Class::Universal && value.tag() == tag).then_some(value.data)
}

/// Decodes the string types that Go accepts. Unlike Go, this accepts characters that the type forbids, such
/// as `_` in a PrintableString: the CA has signed that name, and release 0.3.0 recognizes its user.
fn text(value: &Any<'_>) -> Option<String> {
    if value.class() != Class::Universal || value.header.is_constructed() {
        return None;
    }
    match value.tag() {
        // Older Go releases pass the bytes of a TeletexString through unchanged. Newer ones decode them as
        // Latin-1.
        Tag::Utf8String | Tag::TeletexString | Tag::PrintableString | Tag::Ia5String | Tag::NumericString => {
            str::from_utf8(value.data).ok().map(str::to_owned)
        }
        Tag::BmpString => ucs2(value.data),
        _ => None,
    }
}

/// Two bytes for each character, perhaps with a zero at the end. Surrogates and noncharacters are refused.
fn ucs2(bytes: &[u8]) -> Option<String> {
    let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else { return None };
    units
        .iter()
        .map(|unit| match u16::from_be_bytes(*unit) {
            0xfdd0..=0xfdef | 0xfffe.. => None,
            unit => char::from_u32(unit.into()),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const UTF8: u8 = 12;

    fn value(tag: u8, content: &[u8]) -> Vec<u8> {
        [&[tag, content.len() as u8], content].concat()
    }

    /// The attribute 2.5.4.`kind`.
    fn pair(kind: u8, tag: u8, text: &[u8]) -> Vec<u8> {
        value(0x30, &[value(6, &[0x55, 4, kind]), value(tag, text)].concat())
    }

    fn name(text: &str) -> Vec<u8> {
        pair(3, UTF8, text.as_bytes())
    }

    /// The user of a subject with these pairs. It must not matter whether they share a set.
    fn user(pairs: &[Vec<u8>]) -> Option<String> {
        let found = common_name(&pairs.iter().flat_map(|pair| value(0x31, pair)).collect::<Vec<_>>());
        assert_eq!(common_name(&value(0x31, &pairs.concat())), found);
        found
    }

    #[test]
    fn the_last_common_name_is_the_user() {
        let organization = || pair(10, UTF8, b"root");
        assert_eq!(user(&[name("root"), name("ada"), organization()]).as_deref(), Some("ada"));
        assert_eq!(user(&[name("root"), name("")]), None);
        assert_eq!(user(&[organization()]), None);
    }

    #[test]
    fn a_name_has_one_of_the_types_that_go_takes() {
        let cases: [(u8, &[u8], Option<&str>); 16] = [
            (UTF8, "zoë\0x".as_bytes(), Some("zoë\0x")),
            (UTF8, b"zo\xeb", None),
            (18, b"47 11", Some("47 11")),
            (18, b"ada", Some("ada")),
            (19, b"*.a&b", Some("*.a&b")),
            (19, b"a_b", Some("a_b")),
            (20, b"a_b", Some("a_b")),
            (22, b"a@b", Some("a@b")),
            (22, b"zo\xeb", None),
            (30, b"\0z\0o\0\xeb\0\0", Some("zoë")),
            (30, b"\0z\0", None),
            (30, b"\xd8\x3d\xde\x00", None),
            (30, b"\xff\xff", None),
            // A UniversalString, and the number of UTF8String in another class and in the constructed form.
            (28, b"\0\0\0a", None),
            (0x80 | UTF8, b"ada", None),
            (0x20 | UTF8, b"ada", None),
        ];
        for (tag, text, expected) in cases {
            assert_eq!(user(&[pair(3, tag, text)]).as_deref(), expected, "{tag}: {text:?}");
        }
    }

    #[test]
    fn an_earlier_name_does_not_count_when_the_rest_cannot_be_read() {
        let without_identifier = value(0x30, &[value(4, &[0x55, 4, 3]), value(UTF8, b"ada")].concat());
        let cut = name("ada")[..8].to_vec();
        for rest in [pair(3, UTF8, b"\xff"), pair(3, 2, &[7]), value(0x30, &[]), without_identifier, cut] {
            assert_eq!(user(&[name("root"), rest.clone()]), None, "{rest:?}");
        }
    }
}
