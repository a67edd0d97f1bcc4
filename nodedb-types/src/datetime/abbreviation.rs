//! Abbreviations of time zones, as PostgreSQL's default set has them.

/// Minutes east of UTC, and the abbreviations of that offset.
const OFFSETS: &[(i16, &str)] = &[
    (-600, "HST TAHT"),
    (-570, "MART"),
    (-540, "AKST GAMT"),
    (-480, "AKDT PST"),
    (-420, "MST PDT"),
    (-360, "CST GALT MDT"),
    (-300, "ACT CDT COT EST PET"),
    (-240, "AMT AST BOT EDT"),
    (-210, "NFT NST"),
    (-180, "ADT ARST ART BRA BRT CLST GFT PMST PYST UYT WGT"),
    (-150, "NDT"),
    (-120, "BRST FNT PMDT UYST WGST"),
    (-60, "AZOT EGT FNST"),
    (0, "AZOST EGST GMT UCT UT UTC WET Z ZULU"),
    (60, "BST CET MET MEZ WAT WETDST"),
    (120, "BDST CEST CETDST EET IST MEST MESZ METDST SAST"),
    (180, "EAT EEST EETDST FET IDT"),
    (210, "IRT"),
    (240, "MSD MUT RET SCT"),
    (270, "AFT"),
    (300, "MUST MVT PKT TFT TJT UZT"),
    (345, "NPT"),
    (360, "ALMT BDT BTT KGST PKST UZST XJT YEKST"),
    (390, "MMT"),
    (420, "ALMST CXT ICT WAST"),
    (480, "AWST BNT BORT CCT HKT MYT PHT WADT"),
    (525, "ACWST"),
    (540, "AWSST JAYT JST KST PWT ULAST WDT"),
    (570, "ACST CAST"),
    (600, "AEST CHUT DDUT KDT LIGT MPT PGT TRUT YAPT"),
    (630, "ACDT ACSST CADT LHST SADT"),
    (660, "AEDT AESST PONT VUT"),
    (720, "FJT GILT MHT NZST NZT TVT WAKT WFT"),
    (765, "CHAST"),
    (780, "FJST NZDT TOT"),
    (825, "CHADT"),
];

/// Returns the offset of a time zone abbreviation, in minutes east of UTC. Case is ignored.
pub(super) fn minutes(word: &str) -> Option<i16> {
    let is_one_of = |all: &str| all.split(' ').any(|one| one.eq_ignore_ascii_case(word));
    OFFSETS
        .iter()
        .find(|(_, all)| is_one_of(all))
        .map(|(minutes, _)| *minutes)
}

/// Abbreviations that stand for the time of a place, whatever its offset was.
const PLACES: &[(&str, &str)] = &[
    ("America/Asuncion", "PYT"),
    ("America/Caracas", "VET"),
    ("America/Guyana", "GYT"),
    ("America/Santiago", "CLT"),
    ("Antarctica/Davis", "DAVT"),
    ("Antarctica/Mawson", "MAWT"),
    ("Asia/Anadyr", "ANAST ANAT"),
    ("Asia/Ashgabat", "TMT"),
    ("Asia/Baku", "AZST AZT"),
    ("Asia/Bishkek", "KGT"),
    ("Asia/Colombo", "LKT"),
    ("Asia/Irkutsk", "IRKST IRKT"),
    ("Asia/Kamchatka", "PETST PETT"),
    ("Asia/Krasnoyarsk", "KRAST KRAT"),
    ("Asia/Magadan", "MAGST MAGT"),
    ("Asia/Novosibirsk", "NOVST NOVT"),
    ("Asia/Omsk", "OMSST OMST"),
    ("Asia/Singapore", "SGT"),
    ("Asia/Tbilisi", "GEST GET"),
    ("Asia/Ulaanbaatar", "ULAT"),
    ("Asia/Vladivostok", "VLAST VLAT"),
    ("Asia/Yakutsk", "YAKST YAKT"),
    ("Asia/Yekaterinburg", "YEKT"),
    ("Asia/Yerevan", "AMST"),
    ("Atlantic/Stanley", "FKST FKT"),
    ("Australia/Lord_Howe", "LHDT"),
    ("Europe/Volgograd", "VOLT"),
    ("Indian/Chagos", "IOT"),
    ("Pacific/Easter", "EASST EAST"),
    ("Pacific/Fakaofo", "TKT"),
    ("Pacific/Kiritimati", "LINT"),
    ("Pacific/Kosrae", "KOST"),
    ("Pacific/Niue", "NUT"),
    ("Pacific/Rarotonga", "CKT"),
];

/// Returns the IANA zone name for an abbreviation that stands for a place rather than a fixed offset. Case is ignored.
pub(super) fn place(word: &str) -> Option<&'static str> {
    let is_one_of = |all: &str| all.split(' ').any(|one| one.eq_ignore_ascii_case(word));
    let found = PLACES.iter().find(|(_, all)| is_one_of(all));
    found.map(|(name, _)| *name)
}

/// The abbreviations in [`OFFSETS`] that stand for daylight saving time.
const DAYLIGHT: &str = "ACDT ACSST ADT AEDT AESST AKDT ALMST AWSST AZOST BDST BRST BST CADT CDT CEST CETDST CHADT \
    CLST EDT EEST EETDST EGST FJST FNST IDT KDT KGST MDT MEST MESZ METDST MSD MUST NDT NZDT PDT PKST PMDT PYST SADT \
    ULAST UYST UZST WADT WDT WETDST WGST YEKST";

/// Whether the abbreviation of a fixed offset stands for daylight saving time.
pub(super) fn is_daylight(word: &str) -> bool {
    DAYLIGHT.split(' ').any(|one| one == word)
}

/// Iterates over the abbreviations of offsets and of places.
pub(super) fn all() -> impl Iterator<Item = &'static str> {
    let lists = OFFSETS.iter().map(|(_, all)| *all);
    let lists = lists.chain(PLACES.iter().map(|(_, all)| *all));
    lists.flat_map(|all| all.split(' '))
}
