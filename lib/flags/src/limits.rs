//! Every limit of flags.

/// One entry of a set; also a rule with its `$ref`s replaced.
pub(crate) const FLAG_BYTES_MAX: usize = 256 * 1024;

/// The flags of a set. gRPC's clients accept 4 MiB by default, and the document also has the metadata and the
/// linked rules.
pub(crate) const SET_BYTES_MAX: usize = (4 << 20) - 2 * FLAG_BYTES_MAX;

/// Beyond those, a set has room for its flags to be paused or switched.
pub(crate) const SET_RESERVE_BYTES: usize = 64 * 1024;

/// What building a set may read: its entries, also invalid ones, and their expanded rules.
pub(crate) const SET_WORK_MAX: usize = 3 * SET_BYTES_MAX;

/// A shared rule from this size on is linked. A smaller one is copied into each flag that refers to it.
pub(crate) const LINKED_RULE_BYTES_MIN: usize = 256;

/// All linked rules of a set, and what finding them may read. Further rules are copied.
pub(crate) const LINKED_BYTES_MAX: usize = FLAG_BYTES_MAX + FLAG_BYTES_MAX / 2;
pub(crate) const LINKING_WORK_MAX: usize = 4 * FLAG_BYTES_MAX;

/// The metadata of a flag or a set. OFREP repeats that of the set for each flag.
pub(crate) const METADATA_BYTES_MAX: usize = 4096;

/// The levels of objects and arrays in a rule, in the value of a variant, and in what a rule computes.
pub(crate) const DEPTH_MAX: usize = 64;

/// The JSON text of a context.
pub const CONTEXT_BYTES_MAX: usize = 16 * 1024;

/// The values in a context, and its levels.
pub(crate) const CONTEXT_VALUES_MAX: usize = 1024;
pub(crate) const CONTEXT_DEPTH_MAX: usize = 16;

/// The values that the rule of one flag may read and compute for one context; and the rules of a whole set.
pub(crate) const FLAG_COST_MAX: usize = 200_000;
pub(crate) const SET_COST_MAX: usize = 1_000_000;

/// So many bytes of a string cost as much as one value.
pub(crate) const STRING_BYTES_PER_COST: usize = 16;

/// Searching so many properties in vain, or hashing so many bytes, costs as much as one value.
pub(crate) const PROPERTIES_PER_COST: usize = 64;
pub(crate) const HASHED_BYTES_PER_COST: usize = 64;

/// The text of an error.
pub(crate) const PROBLEM_BYTES_MAX: usize = 400;
