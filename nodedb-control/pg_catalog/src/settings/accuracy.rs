//! The settings `vector_recall` and `hnsw.ef_search` as one value.

/// The accuracy that a session requests for its nearest-neighbour searches.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Accuracy {
    /// The fraction of the true nearest neighbours that a vector search aims to find, from the setting `vector_recall`.
    Recall(f32),
    /// A fixed size for the candidate list of an HNSW vector search, from the setting `hnsw.ef_search`.
    Ef(u32),
}

impl Accuracy {
    /// Creates the accuracy of a vector search from `recall`, the fraction of the true nearest neighbours to find. Returns
    /// `None` unless `recall` is above 0 and at most 1.
    pub fn of_recall(recall: f32) -> Option<Accuracy> {
        (recall > 0.0 && recall <= 1.0).then_some(Accuracy::Recall(recall))
    }

    /// Creates an accuracy from a value of `hnsw.ef_search`. `None` if it is outside pgvector's range of 1 to 1000.
    pub fn of_ef(ef: u32) -> Option<Accuracy> {
        (1..=1000).contains(&ef).then_some(Accuracy::Ef(ef))
    }
}
