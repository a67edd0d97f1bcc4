//! Which coordinates the vertices of a geometry have besides x and y.

/// The Z and M coordinates of one vertex. A coordinate that the geometry does not have is 0.
pub type Extra = [f64; 2];

/// Whether a geometry has a Z coordinate (the elevation) and an M coordinate (a measure).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Dimensions {
    pub has_z: bool,
    pub has_m: bool,
}

impl Dimensions {
    pub const XY: Dimensions = Dimensions::from_code(0);
    pub const XYM: Dimensions = Dimensions::from_code(1);
    pub const XYZ: Dimensions = Dimensions::from_code(2);
    pub const XYZM: Dimensions = Dimensions::from_code(3);

    /// Reads the two lowest bits of `code`: 2 stands for Z and 1 for M, as in `ST_Zmflag` and in type modifiers.
    pub const fn from_code(code: u32) -> Dimensions {
        Dimensions {
            has_z: code & 2 != 0,
            has_m: code & 1 != 0,
        }
    }

    /// The inverse of [`Dimensions::from_code`].
    pub fn code(self) -> u32 {
        u32::from(self.has_z) << 1 | u32::from(self.has_m)
    }

    /// The number of coordinates of a vertex, from 2 to 4.
    pub fn count(self) -> usize {
        2 + usize::from(self.has_z) + usize::from(self.has_m)
    }

    /// The dimensions that either operand has.
    pub fn union(self, other: Dimensions) -> Dimensions {
        Dimensions::from_code(self.code() | other.code())
    }

    /// The ending of a type's name, such as the `ZM` of `PointZM`.
    pub fn suffix(self) -> &'static str {
        ["", "M", "Z", "ZM"][self.code() as usize]
    }

    /// Splits a name such as `PointZM` into `Point` and its dimensions, ignoring case.
    pub fn split(name: &str) -> (&str, Dimensions) {
        let without_m = name.strip_suffix(['m', 'M']);
        let rest = without_m.unwrap_or(name);
        let without_z = rest.strip_suffix(['z', 'Z']);
        let dimensions = Dimensions {
            has_z: without_z.is_some(),
            has_m: without_m.is_some(),
        };
        (without_z.unwrap_or(rest), dimensions)
    }

    /// Iterates over the coordinates of `extra` that exist, Z first.
    pub fn present(self, [z, m]: Extra) -> impl Iterator<Item = f64> {
        let z = self.has_z.then_some(z);
        z.into_iter().chain(self.has_m.then_some(m))
    }
}
