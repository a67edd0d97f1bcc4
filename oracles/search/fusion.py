"""The model of `rrf`, for the oracles that need one."""


def strengths(values, words):
    """How strong each match of a ranking is."""
    if words or not values:
        return [score / max(words, 2) / 3 for score in values]
    first, last = values[0], values[-1]
    if first == last:
        return [1.0] * len(values)
    return [2 * ((last - distance) / max(abs(first), abs(last))) + 0.01 for distance in values]


def fuse(rankings, weights=None, k=60, strength=True):
    """Returns (key, score), best first.

    A ranking is the number of scored words in its query, or 0 for distances, and its (key, value), best first.
    """
    scores = {}
    for (words, rows), weight in zip(rankings, weights or [1.0] * len(rankings)):
        is_plain = not strength or len(rankings) == 1
        factors = [1.0] * len(rows) if is_plain else strengths([value for _, value in rows], words)
        for rank, ((key, _), factor) in enumerate(zip(rows, factors), 1):
            scores[key] = scores.get(key, 0.0) + weight * factor / (k + rank)
    return sorted(scores.items(), key=lambda item: (-item[1], item[0]))
