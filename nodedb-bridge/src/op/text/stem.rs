//! The Snowball English stemmer (Porter 2), as of release 3 of Snowball.
//!
//! It follows the description at snowballstem.org/algorithms/english. Release 3 separates words
//! that earlier ones conflated (university and universe, organ and organize, added and ad,
//! emergency and emerge) and joins geologist with geology. Tokens are lower-case letters and
//! digits, so the rules about apostrophes are left out.
//!
//! All rules are about ASCII letters. So the stemmer works on one byte per letter, with one
//! placeholder for all other letters. Rules change only the end of a word and add only ASCII
//! letters, so each placeholder is restored from the same position of the token.

use std::borrow::Cow;

/// Words with a stem of their own.
const EXCEPTIONS: [(&str, &str); 15] = [
    ("andes", "andes"),
    ("atlas", "atlas"),
    ("bias", "bias"),
    ("cosmos", "cosmos"),
    ("early", "earli"),
    ("gently", "gentl"),
    ("howe", "howe"),
    ("idly", "idl"),
    ("news", "news"),
    ("only", "onli"),
    ("singly", "singl"),
    ("skies", "sky"),
    ("skis", "ski"),
    ("sky", "sky"),
    ("ugly", "ugli"),
];

/// Beginnings behind which the first region starts, wherever their vowels stand.
const BEGINNINGS: [&[u8]; 9] = [
    b"arsen", b"commun", b"emerg", b"gener", b"inter", b"later", b"organ", b"past", b"univers",
];

/// What a suffix needs before it.
#[derive(Clone, Copy)]
enum Precondition {
    Nothing,
    /// One of these bytes.
    Byte(&'static [u8]),
    /// To lie in the second region, where others need the first.
    SecondRegion,
}

/// A suffix, what replaces it, and when.
type Rule = (&'static [u8], &'static [u8], Precondition);

/// For each step the suffixes; the longest that fits decides alone. A longer one stands before
/// those that it ends with.
const STEP_2: [Rule; 25] = [
    (b"ational", b"ate", Precondition::Nothing),
    (b"tional", b"tion", Precondition::Nothing),
    (b"enci", b"ence", Precondition::Nothing),
    (b"anci", b"ance", Precondition::Nothing),
    (b"abli", b"able", Precondition::Nothing),
    (b"entli", b"ent", Precondition::Nothing),
    (b"izer", b"ize", Precondition::Nothing),
    (b"ization", b"ize", Precondition::Nothing),
    (b"ation", b"ate", Precondition::Nothing),
    (b"ator", b"ate", Precondition::Nothing),
    (b"alism", b"al", Precondition::Nothing),
    (b"aliti", b"al", Precondition::Nothing),
    (b"alli", b"al", Precondition::Nothing),
    (b"fulness", b"ful", Precondition::Nothing),
    (b"ousli", b"ous", Precondition::Nothing),
    (b"ousness", b"ous", Precondition::Nothing),
    (b"iveness", b"ive", Precondition::Nothing),
    (b"iviti", b"ive", Precondition::Nothing),
    (b"biliti", b"ble", Precondition::Nothing),
    (b"bli", b"ble", Precondition::Nothing),
    (b"ogist", b"og", Precondition::Nothing),
    (b"ogi", b"og", Precondition::Byte(b"l")),
    (b"fulli", b"ful", Precondition::Nothing),
    (b"lessli", b"less", Precondition::Nothing),
    (b"li", b"", Precondition::Byte(b"cdeghkmnrt")),
];

const STEP_3: [Rule; 9] = [
    (b"ational", b"ate", Precondition::Nothing),
    (b"tional", b"tion", Precondition::Nothing),
    (b"alize", b"al", Precondition::Nothing),
    (b"icate", b"ic", Precondition::Nothing),
    (b"iciti", b"ic", Precondition::Nothing),
    (b"ical", b"ic", Precondition::Nothing),
    (b"ful", b"", Precondition::Nothing),
    (b"ness", b"", Precondition::Nothing),
    (b"ative", b"", Precondition::SecondRegion),
];

const STEP_4: [Rule; 18] = [
    (b"al", b"", Precondition::Nothing),
    (b"ance", b"", Precondition::Nothing),
    (b"ence", b"", Precondition::Nothing),
    (b"er", b"", Precondition::Nothing),
    (b"ic", b"", Precondition::Nothing),
    (b"able", b"", Precondition::Nothing),
    (b"ible", b"", Precondition::Nothing),
    (b"ant", b"", Precondition::Nothing),
    (b"ement", b"", Precondition::Nothing),
    (b"ment", b"", Precondition::Nothing),
    (b"ent", b"", Precondition::Nothing),
    (b"ism", b"", Precondition::Nothing),
    (b"ate", b"", Precondition::Nothing),
    (b"iti", b"", Precondition::Nothing),
    (b"ous", b"", Precondition::Nothing),
    (b"ive", b"", Precondition::Nothing),
    (b"ize", b"", Precondition::Nothing),
    (b"ion", b"", Precondition::Byte(b"st")),
];

/// The stem of a token in lower case.
pub fn english(token: &str) -> Cow<'_, str> {
    if let Ok(at) = EXCEPTIONS.binary_search_by_key(&token, |(word, _)| word) {
        return Cow::Borrowed(EXCEPTIONS[at].1);
    }
    if token.chars().nth(2).is_none() {
        return Cow::Borrowed(token);
    }
    let stem = Word::new(token).stem();
    let mut letters = token.chars();
    let stem = stem.into_iter().map(|letter| match letters.next() {
        Some(other) if letter == OTHER => other,
        _ => char::from(letter),
    });
    Cow::Owned(stem.collect())
}

/// Stands for every letter that is not ASCII.
const OTHER: u8 = 0xff;

fn is_vowel(letter: u8) -> bool {
    matches!(letter, b'a' | b'e' | b'i' | b'o' | b'u' | b'y')
}

fn has_vowel(part: &[u8]) -> bool {
    part.iter().any(|letter| is_vowel(*letter))
}

/// The part ends with a short syllable.
fn ends_short(part: &[u8]) -> bool {
    match part {
        [.., first, middle, last]
            if !is_vowel(*first)
                && is_vowel(*middle)
                && !is_vowel(*last)
                && !matches!(last, b'w' | b'x' | b'Y') =>
        {
            true
        }
        [first, last] => is_vowel(*first) && !is_vowel(*last),
        _ => part.ends_with(b"past"),
    }
}

/// A word on its way to its stem; `Y` is a y that is no vowel.
struct Word {
    bytes: Vec<u8>,
    /// Where the two regions begin, counted in the word as it was given.
    first: usize,
    second: usize,
}

impl Word {
    fn new(token: &str) -> Word {
        let letters = token.chars();
        let mut bytes: Vec<u8> = letters
            .map(|c| if c.is_ascii() { c as u8 } else { OTHER })
            .collect();
        for at in 0..bytes.len() {
            let is_consonant = at == 0 || is_vowel(bytes[at - 1]);
            if bytes[at] == b'y' && is_consonant {
                bytes[at] = b'Y';
            }
        }
        let beginning = BEGINNINGS.iter().find(|start| bytes.starts_with(start));
        let first = match beginning {
            Some(start) => start.len(),
            None => region(&bytes, 0),
        };
        let second = region(&bytes, first);
        Word {
            bytes,
            first,
            second,
        }
    }

    fn stem(mut self) -> Vec<u8> {
        self.plural();
        self.past_or_gerund();
        self.final_y();
        self.suffix(&STEP_2, self.first);
        self.suffix(&STEP_3, self.first);
        self.suffix(&STEP_4, self.second);
        self.final_e_or_l();
        self.bytes.make_ascii_lowercase();
        self.bytes
    }

    /// What stands before a suffix that the word ends with.
    fn before(&self, suffix: &[u8]) -> Option<&[u8]> {
        self.bytes.strip_suffix(suffix)
    }

    /// Puts `end` in the place of what stands behind `at`.
    fn replace(&mut self, at: usize, end: &[u8]) {
        self.bytes.truncate(at);
        self.bytes.extend_from_slice(end);
    }

    /// Step 1a.
    fn plural(&mut self) {
        if let Some(before) = self.before(b"sses") {
            self.replace(before.len(), b"ss");
        } else if let Some(before) = self.before(b"ies").or_else(|| self.before(b"ied")) {
            let end: &[u8] = match before.len() > 1 {
                true => b"i",
                false => b"ie",
            };
            self.replace(before.len(), end);
        } else if let Some([before @ .., last]) = self.before(b"s")
            && !matches!(last, b'u' | b's')
            && has_vowel(before)
        {
            self.bytes.pop();
        }
    }

    /// Step 1b.
    fn past_or_gerund(&mut self) {
        if let Some(before) = self.before(b"eed").or_else(|| self.before(b"eedly")) {
            let at = before.len();
            let is_verb = matches!(before, b"succ" | b"proc" | b"exc");
            if at >= self.first && !is_verb {
                self.replace(at, b"ee");
            }
            return;
        }
        if let Some(before) = self.before(b"ing") {
            let is_noun = matches!(
                before,
                b"even" | b"cann" | b"inn" | b"earr" | b"herr" | b"out"
            );
            if is_noun {
                return;
            }
            if let [start @ .., b'y'] = before
                && matches!(start, [only] if !is_vowel(*only))
            {
                self.replace(start.len(), b"ie");
                return;
            }
        }
        let suffixes: [&[u8]; 4] = [b"ed", b"edly", b"ing", b"ingly"];
        let before = suffixes.iter().find_map(|suffix| self.before(suffix));
        if let Some(before) = before
            && has_vowel(before)
        {
            self.bytes.truncate(before.len());
            self.mend();
        }
    }

    /// Gives the end of the word what the removed suffix took from it.
    fn mend(&mut self) {
        match &self.bytes[..] {
            [.., b'a', b't'] | [.., b'b', b'l'] | [.., b'i', b'z'] => self.bytes.push(b'e'),
            [before @ .., first, last]
                if first == last
                    && matches!(
                        last,
                        b'b' | b'd' | b'f' | b'g' | b'm' | b'n' | b'p' | b'r' | b't'
                    ) =>
            {
                if !matches!(before, b"a" | b"e" | b"o") {
                    self.bytes.pop();
                }
            }
            word => {
                if word.len() == self.first && ends_short(word) {
                    self.bytes.push(b'e');
                }
            }
        }
    }

    /// Step 1c.
    fn final_y(&mut self) {
        if let [start @ .., b'y' | b'Y'] = &self.bytes[..]
            && let Some(last) = start.last()
            && !is_vowel(*last)
            && start.len() > 1
        {
            self.replace(start.len(), b"i");
        }
    }

    /// Steps 2 to 4: applies the longest suffix if it lies behind `region`.
    fn suffix(&mut self, rules: &[Rule], region: usize) {
        let found = rules.iter().find_map(|(suffix, end, needs)| {
            let before = self.before(suffix)?;
            Some((before, *end, *needs))
        });
        let Some((before, end, needs)) = found else {
            return;
        };
        let at = before.len();
        let fits = match needs {
            Precondition::Nothing => true,
            Precondition::Byte(wanted) => before.last().is_some_and(|last| wanted.contains(last)),
            Precondition::SecondRegion => at >= self.second,
        };
        if fits && at >= region {
            self.replace(at, end);
        }
    }

    /// Step 5.
    fn final_e_or_l(&mut self) {
        let Some((last, before)) = self.bytes.split_last() else {
            return;
        };
        let at = before.len();
        let goes = match last {
            b'e' => at >= self.second || at >= self.first && !ends_short(before),
            b'l' => at >= self.second && before.ends_with(b"l"),
            _ => false,
        };
        if goes {
            self.bytes.pop();
        }
    }
}

/// Behind the first letter that is no vowel after one that is; the end where there is none.
fn region(bytes: &[u8], from: usize) -> usize {
    let rest = bytes[from..].iter();
    let mut rest = rest
        .enumerate()
        .skip_while(|(_, letter)| !is_vowel(**letter));
    let end = rest.find(|(_, letter)| !is_vowel(**letter));
    end.map_or(bytes.len(), |(at, _)| from + at + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Words that release 2 stems otherwise, with the stems of Snowball 3.1.1.
    const SINCE_RELEASE_3: &str = "
        added add, adding add, biologists biolog, dpaste dpaste, ecologists ecolog,
        emergence emergenc, emergency emergenc, gpaste gpaste, gynecologist gynecolog,
        indologists indolog, interfer interfer, internal internal, internalized internal,
        internally internal, internals internal, international internat,
        internationally internat, interpreation interpreat, interval interval,
        intervals interval, lateral lateral, organic organic, organism organism,
        organisms organism, organization organiz, organizations organiz, organize organiz,
        organized organiz, organizer organiz, organizes organiz, organizing organiz,
        paste paste, pasted paste, pastes paste, pasting paste, philologist philolog,
        topologists topolog, universal universal, universally universal,
        universities universiti, university universiti, hying hie, vying vie, evening evening,
        evenings evening, ebbed ebb, offing off, egging egg";

    /// Words for every rule, with the stems of Snowball 3.1.1.
    const RULES: &str = "
        caresses caress, ties tie, cries cri, gas gas, this this, gaps gap, kiwis kiwi, bus bus,
        agreed agre, feed feed, proceedly proceed, exceed exceed, succeeded succeed,
        herring herring, inning inning, outing outing, canning canning, earring earring,
        dying die, luxuriated luxuri, hopped hop, hoping hope, falling fall, fizzed fizz,
        troubling troubl, sized size, singingly sing, cry cri, by by, say say, enjoying enjoy,
        relational relat, conditional condit, valenci valenc, hesitanci hesit, comfortabli comfort,
        apparentli appar, digitizer digit, operator oper, feudalism feudal, formaliti formal,
        radicalli radic, hopefulness hope, callousli callous, callousness callous,
        decisiveness decis, sensitiviti sensit, sensibiliti sensibl, possibli possibl,
        analogi analog, hopefulli hope, carelessli careless, quickli quick, formative format,
        formalize formal, electriciti electr, electrical electr, goodness good, goéed goée, triplicate triplic,
        allowance allow, inference infer, adjustable adjust, replacement replac, adjustment adjust,
        communism communism, adoption adopt, activate activ, effective effect, probate probat,
        rate rate, cease ceas, controll control, roll roll, skies sky, skis ski, news news,
        generously generous, arsenal arsenal, communication communic, past past, yeast yeast,
        youth youth, x86 x86, us us, naïvely naïv, cafés café, éies éie, éying éie,
        bpañed bpañe";

    #[test]
    fn stems_are_those_of_snowball_3() {
        for pair in SINCE_RELEASE_3.split(',').chain(RULES.split(',')) {
            let (word, stem) = pair.trim().split_once(' ').expect("a word and its stem");
            assert_eq!(english(word), stem, "{word}");
        }
    }
}
