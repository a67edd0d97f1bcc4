//! The dictionary of the extension `unaccent`.
//!
//! Most characters become their Unicode compatibility decomposition without its marks. The others follow CLDR's
//! transliteration from Latin to ASCII.

use std::collections::HashMap;
use std::sync::LazyLock;

use nodedb_types::budget;
use unicode_normalization::char::{decompose_compatible, is_combining_mark};

/// Ascending ranges of the characters that are decomposed, with both ends.
#[rustfmt::skip]
const DECOMPOSED: &[(u32, u32)] = &[
    (0xc0, 0xc5), (0xc7, 0xcf), (0xd1, 0xd6), (0xd9, 0xdd), (0xe0, 0xe5), (0xe7, 0xef),
    (0xf1, 0xf6), (0xf9, 0xfd), (0xff, 0x10f), (0x112, 0x125), (0x128, 0x130), (0x132, 0x137),
    (0x139, 0x13e), (0x143, 0x148), (0x14c, 0x151), (0x154, 0x165), (0x168, 0x17f), (0x1a0, 0x1a1),
    (0x1af, 0x1b0), (0x1c4, 0x1dc), (0x1de, 0x1e1), (0x1e6, 0x1ed), (0x1f0, 0x1f5), (0x1f8, 0x1fb),
    (0x200, 0x21b), (0x21e, 0x21f), (0x226, 0x233), (0x300, 0x362), (0x386, 0x386), (0x388, 0x38a),
    (0x38c, 0x38c), (0x38e, 0x390), (0x3aa, 0x3b0), (0x3ca, 0x3ce), (0x401, 0x401), (0x451, 0x451),
    (0x1e00, 0x1e99), (0x1ea0, 0x1ef9), (0x1f00, 0x1f15), (0x1f18, 0x1f1d), (0x1f20, 0x1f45),
    (0x1f48, 0x1f4d), (0x1f50, 0x1f57), (0x1f59, 0x1f59), (0x1f5b, 0x1f5b), (0x1f5d, 0x1f5d),
    (0x1f5f, 0x1f70), (0x1f72, 0x1f72), (0x1f74, 0x1f74), (0x1f76, 0x1f76), (0x1f78, 0x1f78),
    (0x1f7a, 0x1f7a), (0x1f7c, 0x1f7c), (0x1f80, 0x1fb4), (0x1fb6, 0x1fba), (0x1fbc, 0x1fbc),
    (0x1fc2, 0x1fc4), (0x1fc6, 0x1fc8), (0x1fca, 0x1fca), (0x1fcc, 0x1fcc), (0x1fd0, 0x1fd2),
    (0x1fd6, 0x1fda), (0x1fe0, 0x1fe2), (0x1fe4, 0x1fea), (0x1fec, 0x1fec), (0x1ff2, 0x1ff4),
    (0x1ff6, 0x1ff8), (0x1ffa, 0x1ffa), (0x1ffc, 0x1ffc), (0x2024, 0x2026), (0x203c, 0x203c),
    (0x2047, 0x2049), (0x20dd, 0x20e0), (0x20e2, 0x20e4), (0x2100, 0x2103), (0x2105, 0x2106),
    (0x2109, 0x210b), (0x210d, 0x210e), (0x2110, 0x2113), (0x2115, 0x2116), (0x2119, 0x211d),
    (0x2121, 0x2121), (0x2124, 0x2124), (0x2128, 0x2128), (0x212c, 0x212d), (0x212f, 0x2131),
    (0x2133, 0x2134), (0x2139, 0x2139), (0x213b, 0x213b), (0x2145, 0x2149), (0x2160, 0x217f),
    (0x2474, 0x24b5), (0x2a74, 0x2a76), (0x3371, 0x3377), (0x337a, 0x337a), (0x3380, 0x3381),
    (0x3383, 0x338b), (0x338e, 0x3394), (0x3399, 0x339a), (0x339c, 0x339e), (0x33a9, 0x33ad),
    (0x33b0, 0x33b1), (0x33b3, 0x33b5), (0x33b7, 0x33bb), (0x33bd, 0x33bf), (0x33c2, 0x33c5),
    (0x33c7, 0x33d6), (0x33d8, 0x33dd), (0xfb00, 0xfb06), (0xfe10, 0xfe10), (0xfe13, 0xfe16),
    (0xfe19, 0xfe19), (0xfe30, 0xfe30), (0xfe35, 0xfe38), (0xfe47, 0xfe48), (0xfe50, 0xfe50),
    (0xfe52, 0xfe52), (0xfe54, 0xfe57), (0xfe59, 0xfe5c), (0xfe5f, 0xfe66), (0xfe68, 0xfe6b),
    (0xff01, 0xff5e), (0x1f100, 0x1f10a), (0x1f110, 0x1f129),
];

/// A replacement, and the characters that it replaces.
#[rustfmt::skip]
const REPLACEMENTS: &[(&str, &str)] = &[
    ("!", "¡"), ("\"", "ʺ“”‟″〝〞"), ("'", "ʹʻʼʽˈ‘’‛′"), ("'n", "ŉ"), ("((", "⦅｟"), ("(C)", "©"),
    ("(P)", "℗"), ("(R)", "®"), ("))", "⦆｠"), ("*", "×⁎"), ("+", "˖"), ("+/-", "±"), (",", "‚、︑﹑､"),
    (",,", "„"), ("-", "\u{ad}˗‐‑‒–—―−︱︲﹘"), ("->", "￫"), (".", "。︒｡"), ("/", "÷⁄∕"), ("0", "〇"),
    ("0/3", "↉"), ("1/", "⅟"), ("1/10", "⅒"), ("1/2", "½"), ("1/3", "⅓"), ("1/4", "¼"),
    ("1/5", "⅕"), ("1/6", "⅙"), ("1/7", "⅐"), ("1/8", "⅛"), ("1/9", "⅑"), ("2/3", "⅔"),
    ("2/5", "⅖"), ("3/4", "¾"), ("3/5", "⅗"), ("3/8", "⅜"), ("4/5", "⅘"), ("5/6", "⅚"),
    ("5/8", "⅝"), ("7/8", "⅞"), (":", "ː"), ("<", "˂‹〈︿"), ("<-", "￩"), ("<<", "«≪《︽"),
    (">", "˃›〉﹀"), (">>", "»≫》︾"), ("?", "¿"), ("A", "Ⱥᴀ"), ("A/m", "㏟"), ("AA", "Ꜳ"), ("AE", "Æᴁ"),
    ("AO", "Ꜵ"), ("AU", "Ꜷ"), ("AV", "ꜸꜺ"), ("AY", "Ꜽ"), ("B", "ƁƂɃʙᴃ"), ("C", "ƇȻᴄꞒ"),
    ("C/kg", "㏆"), ("CE", "₠"), ("Cr", "₢"), ("D", "ÐĐƉƊƋᴅᴆꝹ"), ("E", "ƐɆᴇ"), ("F", "ƑꜰꝻ"),
    ("Fr.", "₣"), ("G", "ƓǤɢʛꞠ"), ("H", "ĦʜⱧꞪ"), ("I", "ƖƗɪᵻ"), ("J", "Ɉᴊ"), ("K", "ƘᴋⱩꝀꝂꝄꞢ"),
    ("L", "ĿŁȽʟᴌⱠⱢꝆꝈ"), ("L.", "₤"), ("LL", "Ỻ"), ("M", "ᴍⱮ"), ("N", "ŊƝɴꞐꞤ"), ("O", "ØᴏꝊꝌ"),
    ("OE", "Œɶ"), ("OI", "Ƣ"), ("OO", "Ꝏ"), ("P", "Ƥᴘ℘ⱣꝐꝒꝔ"), ("Pts", "₧"), ("Q", "ꝖꝘ"),
    ("R", "ɌʀⱤꝶꞦ"), ("Rs", "₹"), ("Rx", "℞"), ("S", "ⱾꜱꞨ"), ("SS", "ẞ"), ("T", "ŦƬƮȾᴛꞆ"),
    ("TH", "ÞꝤꝦ"), ("TL", "₺"), ("U", "Ʉᴜᵾ"), ("V", "ƲᴠỼꝞ"), ("V/m", "㏞"), ("VY", "Ꝡ"), ("W", "ᴡⱲ"),
    ("Y", "ƳɎʏỾ"), ("Z", "ƵȤᴢⱫⱿ"), ("[", "⁅〔〘〚︹﹝"), ("\\", "∖"), ("]", "⁆〕〙〛︺﹞"), ("^", "˄ˆ"),
    ("`", "ˋ"), ("a", "ᶏẚⱥ"), ("aa", "ꜳ"), ("ae", "æ"), ("ao", "ꜵ"), ("au", "ꜷ"), ("av", "ꜹꜻ"),
    ("ay", "ꜽ"), ("b", "ƀƃɓᵬᶀ"), ("c", "ƈȼɕꞓ"), ("d", "ðđƌȡɖɗᵭᶁᶑꝱꝺ"), ("db", "ȸ"), ("dz", "ʣʥ"),
    ("e", "ɇɛᶒᶓⱸ"), ("f", "ƒᵮᶂꝼ"), ("g", "ǥɠɡᶃꞡ"), ("h", "ħɦɧⱨ"), ("hv", "ƕ"), ("i", "ıɨᶖ"),
    ("j", "ȷɉɟʝ"), ("k", "ƙᶄⱪꝁꝃꝅꞣ"), ("l", "ŀłƚȴɫɬɭᶅⱡꝇꝉꝲ"), ("ll", "ỻ"), ("ls", "ʪ"), ("lz", "ʫ"),
    ("m", "ɱᵯᶆꝳ"), ("m/s", "㎧"), ("n", "ŋƞȵɲɳᵰᶇꝴꞑꞥ"), ("o", "øⱺꝋꝍ"), ("oe", "œ"), ("oi", "ƣ"),
    ("oo", "ꝏ"), ("p", "ƥᵱᵽᶈꝑꝓꝕ"), ("pH", "㏗"), ("q", "ĸʠꝗꝙ"), ("qp", "ȹ"), ("r", "ɍɼɽɾᵲᵳᶉꝵꞧ"),
    ("rad/s", "㎮"), ("s", "ȿʂᵴᶊẜẝꞩ"), ("ss", "ß"), ("t", "ŧƫƭȶʈᵵⱦꝷꞇ"), ("th", "þᵺꝥꝧ"), ("ts", "ʦ"),
    ("u", "ʉᶙ"), ("ue", "ᵫ"), ("v", "ʋᶌỽⱱⱴꝟ"), ("vy", "ꝡ"), ("w", "ⱳ"), ("x", "ᶍℌ"), ("y", "ƴɏỿ"),
    ("z", "ƶȥɀʐʑᵶᶎⱬ"), ("|", "∣"), ("||", "‖∥"), ("~", "˜"),
];

static REPLACED: LazyLock<HashMap<char, &str>> = LazyLock::new(|| {
    let each = |(new, old): &(&'static str, &'static str)| old.chars().zip(std::iter::repeat(*new));
    REPLACEMENTS.iter().flat_map(each).collect()
});

pub(crate) fn unaccent(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in budget::ticking(text.chars()) {
        let range = || DECOMPOSED.get(DECOMPOSED.partition_point(|(_, last)| *last < c.into()));
        if c.is_ascii() {
            out.push(c);
        } else if range().is_some_and(|(first, _)| *first <= c.into()) {
            decompose_compatible(c, |part| {
                out.extend((!is_combining_mark(part)).then_some(part))
            });
        } else {
            out.push_str(REPLACED.get(&c).unwrap_or(&&*c.encode_utf8(&mut [0; 4])));
        }
    }
    out
}
