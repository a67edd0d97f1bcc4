// Decides which values of a statement must be sent as text, because their own types do not fit their places.
//
// It starts with no value typed, and gives each its type if the server then still accepts the statement. So one number that is
// compared with a text column does not change the meaning of the others.
"use strict";

/** The errors of a statement that may be accepted when more of its values have types. */
const AMBIGUOUS = "42725";
const UNDETERMINED = "42P18";

/** The number of the parameter that has no type in a place that takes any, such as an argument of concat. */
const undetermined = error => error?.code === UNDETERMINED && Number(/\$(\d+)/.exec(error.message)?.[1]);

/**
 * Returns the type for each parameter, which is undefined for one that takes the type of its place.
 *
 * `choices` has the types that each parameter can have, the best first. `fixed` has those that are already decided. Each of `groups`
 * lists parameters that are decided together. `check(types)` returns the server's error, if there is one.
 */
function fit({ choices, fixed, groups, check }) {
  const errorOf = tried => {
    for (const types = [...tried]; ;) {
      const error = check(types);
      const number = undetermined(error);
      if (!number || types[number - 1]) return error;
      types[number - 1] = "text";
    }
  };
  let [types, error] = [fixed, errorOf(fixed)];
  const accept = (parameters, rank) => {
    if (rank > 0 && !parameters.some(at => choices[at][rank])) return false;
    const tried = [...types];
    for (const at of parameters) tried[at] = choices[at][rank] ?? choices[at][0];
    const found = errorOf(tried);
    // The server reports only the first error, so another ambiguity means that the last one is resolved.
    if (found && !(error && found.code === AMBIGUOUS && found.position !== error.position)) return false;
    [types, error] = [tried, found];
    return true;
  };
  /** Returns the groups that are left without types. */
  const settle = some => {
    if (some.length === 0 || accept(some.flat(), 0)) return [];
    if (some.length === 1) return [1, 2, 3].some(rank => accept(some[0], rank)) ? [] : some;
    const half = some.length >> 1;
    return [...settle(some.slice(0, half)), ...settle(some.slice(half))];
  };
  let left = groups.map(group => group.filter(at => choices[at].length > 0)).filter(group => group.length > 0);
  for (;;) {
    const [count, hadError] = [left.length, Boolean(error)];
    left = settle(left);
    if (!hadError || left.length === count) return types;
  }
}

module.exports = { fit, undetermined };
