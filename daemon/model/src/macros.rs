//! The `api_struct!` and `string_enum!` macros, which give one definition two encodings.
//!
//! A human-readable serializer gets the API's JSON: Nomad's field names, every field present, and `null` for an empty
//! list or map. Any other serializer (MessagePack) gets the stored form, which has the same names but omits zero
//! values, so that adjacent releases can read it. Decoding is as lenient as Go's: names match in any case, `null` means
//! absent, and unknown fields are ignored.

/// Defines structs with their API field names.
///
/// `pub field: Type = "Name"` is one field. One flag may follow the name:
///
/// - `[omit_empty]` leaves the field out of the JSON when it is zero, like Go's `omitempty`.
/// - `[never_null]` writes an empty list or map as `[]` or `{}` instead of `null`.
/// - `[stored]` keeps the field out of the API's JSON.
#[macro_export]
macro_rules! api_struct {
    ($(
        $(#[$meta:meta])*
        pub struct $name:ident {
            $( $(#[$fmeta:meta])* pub $field:ident : $ty:ty = $key:literal $([$flag:ident])? ),* $(,)?
        }
    )*) => {$(
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name { $( $(#[$fmeta])* pub $field: $ty, )* }

        impl $name {
            /// The API's field names, in order.
            pub const FIELDS: &'static [&'static str] = &[$($key),*];
            /// Adds the zero values that the JSON omits to an object, for consumers that read every field.
            pub fn complete(object: &mut $crate::field::Object) {
                let _ = &object;
                $($crate::api_struct!(@complete object, $key, $ty $(, $flag)?);)*
            }
        }

        impl ::serde::Serialize for $name {
            fn serialize<S: ::serde::Serializer>(&self, serializer: S) -> ::core::result::Result<S::Ok, S::Error> {
                use ::serde::ser::SerializeMap as _;
                let human = serializer.is_human_readable();
                let count = 0usize $(+ usize::from($crate::api_struct!(@write human, self.$field $(, $flag)?)))*;
                let mut map = serializer.serialize_map(Some(count))?;
                $(
                    if $crate::api_struct!(@write human, self.$field $(, $flag)?) {
                        map.serialize_entry($key, &$crate::api_struct!(@wrap self.$field $(, $flag)?))?;
                    }
                )*
                map.end()
            }
        }

        impl<'de> ::serde::Deserialize<'de> for $name {
            fn deserialize<D: ::serde::Deserializer<'de>>(deserializer: D) -> ::core::result::Result<Self, D::Error> {
                struct Visitor;
                impl<'de> ::serde::de::Visitor<'de> for Visitor {
                    type Value = $name;
                    fn expecting(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                        f.write_str(concat!("an object (", stringify!($name), ")"))
                    }
                    fn visit_unit<E: ::serde::de::Error>(self) -> ::core::result::Result<$name, E> { Ok($name::default()) }
                    fn visit_map<A: ::serde::de::MapAccess<'de>>(self, mut map: A) -> ::core::result::Result<$name, A::Error> {
                        #[allow(non_camel_case_types, reason = "the variants are field names, and a struct may have none")]
                        enum FieldIndex { $($field),* }
                        let (mut value, mut next) = ($name::default(), 0);
                        while let Some(key) = map.next_key::<$crate::field::Key<'de>>()? {
                            match key.position_in($name::FIELDS, &mut next) {
                                $(index if index == FieldIndex::$field as usize => value.$field = $crate::field::read(&mut map, $key)?,)*
                                _ => drop(map.next_value::<::serde::de::IgnoredAny>()?),
                            }
                        }
                        Ok(value)
                    }
                }
                deserializer.deserialize_any(Visitor)
            }
        }

        impl $crate::field::Field for $name {
            fn is_zero(&self) -> bool {
                true $(&& $crate::field::Field::is_zero(&self.$field))*
            }
        }
    )*};
    (@write $human:ident, $self:ident . $field:ident) => { ($human || !$crate::field::Field::is_zero(&$self.$field)) };
    (@write $human:ident, $self:ident . $field:ident, never_null) => { ($human || !$crate::field::Field::is_zero(&$self.$field)) };
    // `omit_empty` behaves the same in both encodings.
    (@write $human:ident, $self:ident . $field:ident, omit_empty) => {{ let _ = $human; !$crate::field::Field::is_zero(&$self.$field) }};
    (@write $human:ident, $self:ident . $field:ident, stored) => { (!$human && !$crate::field::Field::is_zero(&$self.$field)) };
    (@complete $object:ident, $key:literal, $ty:ty) => {};
    (@complete $object:ident, $key:literal, $ty:ty, omit_empty) => { $crate::field::complete::<$ty>($object, $key) };
    (@complete $object:ident, $key:literal, $ty:ty, $flag:ident) => {};
    (@wrap $self:ident . $field:ident) => { $crate::field::NullIfEmpty(&$self.$field) };
    (@wrap $self:ident . $field:ident, never_null) => { $self.$field };
    (@wrap $self:ident . $field:ident, omit_empty) => { $crate::field::NullIfEmpty(&$self.$field) };
    (@wrap $self:ident . $field:ident, stored) => { $crate::field::NullIfEmpty(&$self.$field) };
}

/// Defines an enum that is serialized as Nomad's string, both in the API and when stored.
///
/// Decoding an unknown string fails with an error that lists the valid ones.
#[macro_export]
macro_rules! string_enum {
    ($(
        $(#[$meta:meta])*
        pub enum $name:ident { $( $(#[$vmeta:meta])* $variant:ident = $text:literal ),* $(,)? }
    )*) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name { $( $(#[$vmeta])* $variant, )* }

        impl $name {
            /// Every variant, in order.
            pub const ALL: &'static [$name] = &[$($name::$variant),*];
            /// The variant as Nomad writes it.
            pub const fn as_str(self) -> &'static str { match self { $($name::$variant => $text),* } }
        }
        impl ::core::fmt::Display for $name {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result { f.pad(self.as_str()) }
        }
        impl ::core::str::FromStr for $name {
            type Err = $crate::field::UnknownVariant;
            fn from_str(text: &str) -> ::core::result::Result<Self, Self::Err> {
                match text {
                    $($text => Ok($name::$variant),)*
                    _ => Err($crate::field::UnknownVariant { value: text.to_owned(), expected: &[$($text),*] }),
                }
            }
        }
        impl ::serde::Serialize for $name {
            fn serialize<S: ::serde::Serializer>(&self, serializer: S) -> ::core::result::Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }
        impl<'de> ::serde::Deserialize<'de> for $name {
            fn deserialize<D: ::serde::Deserializer<'de>>(deserializer: D) -> ::core::result::Result<Self, D::Error> {
                $crate::field::parse_str(deserializer, <$name as ::core::str::FromStr>::from_str)
            }
        }
        impl $crate::field::Field for $name {
            fn is_zero(&self) -> bool { *self == Self::default() }
        }
    )*};
}
