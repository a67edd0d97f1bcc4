// A stand-in for an embedding model, with OpenAI's API, so that the example needs no download and no key.
// It knows the words of a few topics. Other words count by their spelling.

/** The same as all-MiniLM-L6-v2, so that model fits the same column. */
export const DIMENSIONS = 384;

const TOPICS = [
  "animal bird cat dog hamster horse kitten paw pet puppy rabbit vet",
  "appointment cough dentist doctor fever flu health hurt ill medicine pain pill sick sneeze vaccine vet",
  "bake bread breakfast cake cheese cook dinner eat food hungry lunch meal onion pasta pizza recipe soup",
  "abroad airport beach flight holiday hotel journey luggage passport ticket train travel trip vacation",
  "bank bill budget cash cost expense invoice loan money pay price rent salary saving tax",
  "agenda boss client colleague deadline job launch meeting office project release slide team work",
  "balcony basil flower garden grow herb plant rose seed soil tomato tree",
  "bike exercise fitness football gym hike marathon run sport swim workout yoga",
  "author book chapter library novel poem read story",
  "album band concert guitar music piano sing song",
  "anniversary birthday celebrate gift guest invite party present wedding",
].map((words) => new Set(words.split(" ")));
const TOPIC_WEIGHT = 4;
const STOP_WORDS = new Set("and are for from has have not that the this was what when with you".split(" "));

const hash = (text) => [...text].reduce((sum, letter) => Math.imul(sum ^ letter.codePointAt(0), 16777619), 2166136261);

function vectorOf(text) {
  // A vector of zeros would have no cosine distance.
  const vector = Array(DIMENSIONS).fill(0).with(-1, 0.01);
  for (const word of text.toLowerCase().match(/[\p{L}\d]{3,}/gu) ?? []) {
    if (STOP_WORDS.has(word)) continue;
    const stem = word.replace(/(es|s|ed|ing)$/, "");
    TOPICS.forEach((topic, at) => {
      if ([word, stem, `${stem}e`].some((form) => topic.has(form))) vector[at] += TOPIC_WEIGHT;
    });
    for (let at = 0; at < word.length; at++) {
      const trigram = hash(` ${word} `.slice(at, at + 3));
      vector[TOPICS.length + ((trigram >>> 4) % (DIMENSIONS - TOPICS.length))] += Math.sign(trigram);
    }
  }
  return vector;
}

export const model = ({ body }) =>
  Response.json({ data: JSON.parse(body).input.map((text, index) => ({ index, embedding: vectorOf(text) })) });
