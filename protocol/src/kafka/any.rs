//! Which messages belong to which API; and any request or response as one value, for tools and tests.

use super::api::{Api, for_each_api};
use crate::reader::{DecodeError, Reader};
use crate::wire::{EncodeError, Version, Wire};

/// A request and the response that answers it.
pub trait Request {
    /// The API that the request belongs to.
    const API: Api;
    /// What answers it, borrowed from the response's bytes.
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

        /// A request of whichever API.
        #[derive(Debug, Clone, PartialEq)]
        pub enum AnyRequest<$q> {
            $(
                #[doc = concat!("See [`", stringify!($request), "`].")]
                $name($request $(<$life>)?),
            )*
        }

        impl<$q> AnyRequest<$q> {
            /// Reads the body of a request.
            pub fn decode(api: Api, from: &mut Reader<$q>, version: Version) -> Result<Self, DecodeError> {
                match api {
                    $(Api::$name => Wire::decode(from, version).map(Self::$name),)*
                }
            }

            /// Appends the body.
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

            /// What the request of an API is made of.
            #[cfg(test)]
            pub fn shape(api: Api) -> crate::shape::Shape {
                match api {
                    $(Api::$name => <$request $(<$life>)? as Wire<'_>>::shape(),)*
                }
            }

            /// A request with every field of the version at a value of its own.
            #[cfg(any(test, fuzzing))]
            pub fn sample(api: Api, sampler: &mut crate::sample::Sampler, version: Version) -> Self {
                match api {
                    $(Api::$name => Self::$name(Wire::sample(sampler, version)),)*
                }
            }
        }

        /// A response of whichever API.
        #[derive(Debug, Clone, PartialEq)]
        pub enum AnyResponse<$r> {
            $(
                #[doc = concat!("See [`", stringify!($response), "`].")]
                $name($response $(<$borrowed>)?),
            )*
        }

        impl<$r> AnyResponse<$r> {
            /// Reads the body of a response.
            pub fn decode(api: Api, from: &mut Reader<$r>, version: Version) -> Result<Self, DecodeError> {
                match api {
                    $(Api::$name => Wire::decode(from, version).map(Self::$name),)*
                }
            }

            /// Appends the body.
            pub fn encode(&self, into: &mut Vec<u8>, version: Version) -> Result<(), EncodeError> {
                match self {
                    $(Self::$name(response) => response.encode(into, version),)*
                }
            }

            /// What the response of an API is made of.
            #[cfg(test)]
            pub fn shape(api: Api) -> crate::shape::Shape {
                match api {
                    $(Api::$name => <$response $(<$borrowed>)? as Wire<'_>>::shape(),)*
                }
            }

            /// A response with every field of the version at a value of its own.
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
