"""How much the rounds of a run disagree, and whether that is too much for the manual."""

from statistics import median

from scripts.benchmarks.compare.rounds import Result

MIN_ROUNDS = 3
MAX_SPREAD = 0.1


def spread(result: Result) -> float:
    """Return how far a round lies from its cell's median, on average and as a share of that."""
    shares = [
        abs(value / median(rounds) - 1)
        for cells in result.figures.values()
        for rounds in cells.values()
        for value in rounds
    ]
    return sum(shares) / len(shares)


def objection(result: Result) -> str:
    """Return why these figures must not be published, or "" if they may be."""
    rounds = min(len(one) for cells in result.figures.values() for one in cells.values())
    if rounds < MIN_ROUNDS:
        return f"it takes {MIN_ROUNDS} rounds to see the noise"
    if (found := spread(result)) > MAX_SPREAD:
        return f"the spread is {found:.0%}, above {MAX_SPREAD:.0%}; try a quieter machine"
    return ""
