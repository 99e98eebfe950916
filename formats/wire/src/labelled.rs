//! Enums whose values have names: for metrics, logs, files or people.

/// Declares an enum with a name for each value, written behind it. `ALL` lists the values in their order, `label` is a
/// value's name, and `Display` prints it.
///
/// ```
/// weft_wire::labelled! {
///     /// What a traffic light shows.
///     #[derive(Clone, Copy)]
///     pub enum Light {
///         /// Stop.
///         Red = "red",
///         /// Go.
///         Green = "green",
///     }
/// }
/// assert_eq!(Light::ALL.map(Light::label), ["red", "green"]);
/// ```
#[macro_export]
macro_rules! labelled {
    (
        $(#[$about:meta])*
        $vis:vis enum $Name:ident {
            $($(#[$about_value:meta])* $Value:ident = $label:literal,)+
        }
    ) => {
        $(#[$about])*
        $vis enum $Name {
            $($(#[$about_value])* $Value,)+
        }

        impl $Name {
            /// All values of the enum, in the order of their declaration.
            $vis const ALL: [Self; [$($label),+].len()] = [$(Self::$Value),+];

            /// Returns the value's name, as `Display` prints it.
            $vis const fn label(self) -> &'static str {
                match self {
                    $(Self::$Value => $label,)+
                }
            }
        }

        impl ::std::fmt::Display for $Name {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.pad(self.label())
            }
        }
    };
}
