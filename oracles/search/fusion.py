"""The model of `rrf`, for the oracles that need one."""


def strengths(values, is_score):
    """How strong each match of a ranking is."""
    if is_score or not values:
        return [score / (score + 5) for score in values]
    first, last = values[0], values[-1]
    return [1.0 if first == last else 2 * ((last - distance) / max(abs(first), abs(last))) for distance in values]


def fuse(rankings, weights=None, k=60, strength=True):
    """Returns (key, score), best first. A ranking is whether it has text scores, and its (key, value), best first."""
    scores = {}
    for (is_score, rows), weight in zip(rankings, weights or [1.0] * len(rankings)):
        is_plain = not strength or len(rankings) == 1
        factors = [1.0] * len(rows) if is_plain else strengths([value for _, value in rows], is_score)
        for rank, ((key, _), factor) in enumerate(zip(rows, factors), 1):
            scores[key] = scores.get(key, 0.0) + weight * factor / (k + rank)
    return sorted(scores.items(), key=lambda item: (-item[1], item[0]))
