//! Maps each API to its message types, and provides enums over all requests and responses for tools
//! and tests.

use super::api::{Api, for_each_api};
use crate::reader::{DecodeError, Reader};
use crate::wire::{EncodeError, Version, Wire};

/// Associates a request type with its API and response type.
pub trait Request {
    /// The API that the request belongs to.
    const API: Api;
    /// The response type, which borrows from the response bytes.
    type Response<'r>: Wire<'r> + std::fmt::Debug;
}

macro_rules! any {
    (
        $q:lifetime $r:lifetime;
        $(
            $(#[$meta:meta])*
            $key:literal $name:ident serves $served:expr, flexible from $flexible:expr,
                in $file:ident: $request:ident $(<$life:lifetime>)? => $response:ident $(<$borrowed:lifetime>)?;
        )*
    ) => {
        $(
            use super::$file::{$request, $response};

            impl $(<$life>)? Request for $request $(<$life>)? {
                const API: Api = Api::$name;
                type Response<$r> = $response $(<$borrowed>)?;
            }
        )*

        /// A request of any API.
        #[derive(Debug, Clone, PartialEq)]
        pub enum AnyRequest<$q> {
            $(
                #[doc = concat!("See [`", stringify!($request), "`].")]
                $name($request $(<$life>)?),
            )*
        }

        impl<$q> AnyRequest<$q> {
            /// Decodes a request body.
            pub fn decode(api: Api, from: &mut Reader<$q>, version: Version) -> Result<Self, DecodeError> {
                match api {
                    $(Api::$name => Wire::decode(from, version).map(Self::$name),)*
                }
            }

            /// Appends the encoded body to `into`.
            pub fn encode(&self, into: &mut Vec<u8>, version: Version) -> Result<(), EncodeError> {
                match self {
                    $(Self::$name(request) => request.encode(into, version),)*
                }
            }

            /// The API that the request belongs to.
            pub const fn api(&self) -> Api {
                match self {
                    $(Self::$name(_) => Api::$name,)*
                }
            }

            /// Returns the schema of the API's request.
            #[cfg(test)]
            pub fn shape(api: Api) -> crate::shape::Shape {
                match api {
                    $(Api::$name => <$request $(<$life>)? as Wire<'_>>::shape(),)*
                }
            }

            /// Returns a sample request in which every field of `version` has a distinct value.
            #[cfg(any(test, fuzzing))]
            pub fn sample(api: Api, sampler: &mut crate::sample::Sampler, version: Version) -> Self {
                match api {
                    $(Api::$name => Self::$name(Wire::sample(sampler, version)),)*
                }
            }
        }

        /// A response of any API.
        #[derive(Debug, Clone, PartialEq)]
        pub enum AnyResponse<$r> {
            $(
                #[doc = concat!("See [`", stringify!($response), "`].")]
                $name($response $(<$borrowed>)?),
            )*
        }

        impl<$r> AnyResponse<$r> {
            /// Decodes a response body.
            pub fn decode(api: Api, from: &mut Reader<$r>, version: Version) -> Result<Self, DecodeError> {
                match api {
                    $(Api::$name => Wire::decode(from, version).map(Self::$name),)*
                }
            }

            /// Appends the encoded body to `into`.
            pub fn encode(&self, into: &mut Vec<u8>, version: Version) -> Result<(), EncodeError> {
                match self {
                    $(Self::$name(response) => response.encode(into, version),)*
                }
            }

            /// Returns the schema of the API's response.
            #[cfg(test)]
            pub fn shape(api: Api) -> crate::shape::Shape {
                match api {
                    $(Api::$name => <$response $(<$borrowed>)? as Wire<'_>>::shape(),)*
                }
            }

            /// Returns a sample response in which every field of `version` has a distinct value.
            #[cfg(any(test, fuzzing))]
            pub fn sample(api: Api, sampler: &mut crate::sample::Sampler, version: Version) -> Self {
                match api {
                    $(Api::$name => Self::$name(Wire::sample(sampler, version)),)*
                }
            }
        }
    };
}

for_each_api!(any);
