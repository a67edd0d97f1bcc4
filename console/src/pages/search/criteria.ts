// What a search asks for, and its form in the address.

import { isTextList, jsonParam, listParam } from "../../shell/route";
import type { Circle } from "../../ui/WorldMap";

export const [HITS, HITS_MAX] = [20, 100];

export interface Criteria {
  words: string;
  /** The words do not rank by meaning, although the table has a model. */
  isWordsOnly: boolean;
  /** A vector, or words for the table's model. */
  similar: string;
  /** A row whose vector is searched for: its title, and then its key. */
  like?: (string | null)[];
  circle?: Circle;
  facets: [column: string, value: string | null][];
  limit: number;
}

export const isVector = (text: string) => /^\s*\[[-+\d\s.,e]*\]\s*$/i.test(text);

export function criteriaOf(params: URLSearchParams): Criteria {
  const [like, facets] = [jsonParam(params, "like"), jsonParam(params, "facets")];
  const [longitude = NaN, latitude = NaN, kilometres = NaN] = params.get("near")?.split(" ").map(Number) ?? [];
  return {
    words: params.get("words") ?? "",
    isWordsOnly: params.get("only") === "words",
    similar: params.get("similar") ?? "",
    like: isTextList(like) ? like : undefined,
    circle: Number.isFinite(longitude + latitude + kilometres) ? { longitude, latitude, kilometres } : undefined,
    facets: Array.isArray(facets) ? facets.filter((facet) => isTextList(facet) && facet.length === 2 && facet[0]) : [],
    limit: Math.min(HITS_MAX, Math.max(HITS, Number(params.get("limit")) | 0)),
  };
}

export const paramsOf = ({ words, isWordsOnly, similar, like, circle, facets, limit }: Criteria) => ({
  words,
  only: isWordsOnly ? "words" : undefined,
  similar,
  like: like && listParam(like),
  near: circle && `${circle.longitude} ${circle.latitude} ${circle.kilometres}`,
  facets: listParam(facets),
  limit: limit > HITS ? String(limit) : undefined,
});
