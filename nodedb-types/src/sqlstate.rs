//! One table of SQLSTATEs for the code, the protocols and the documentation.

use std::fmt;

macro_rules! states {
    ($($name:ident = $code:literal, $text:literal;)*) => {
        /// A five-character SQLSTATE that the server knows by name. A user's PL/pgSQL code can also raise codes that are
        /// not listed here, see [`crate::Failure::raised`].
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum SqlState { $(#[doc = $text] $name,)* }

        impl SqlState {
            /// All known SQLSTATEs, each with its five-character code and its condition text, sorted by code.
            pub const TABLE: &'static [(SqlState, &'static str, &'static str)] =
                &[$((SqlState::$name, $code, $text),)*];

            /// The five-character code, such as `23505`.
            pub fn code(self) -> &'static str {
                match self { $(SqlState::$name => $code,)* }
            }

            /// Looks up a five-character code. `None` if it is not in the table of known codes.
            pub fn from_code(code: &str) -> Option<SqlState> {
                match code { $($code => Some(SqlState::$name),)* _ => None }
            }
        }
    };
}

states! {
    SuccessfulCompletion = "00000", "no failure: a notice";
    Warning = "01000", "a warning";
    PrivilegeNotGranted = "01007", "a warning: no privileges were granted";
    PrivilegeNotRevoked = "01006", "a warning: no privileges were revoked";
    ConnectionFailure = "08006", "the connection to a publisher has failed";
    ProtocolViolation = "08P01", "a message broke the protocol";
    FeatureNotSupported = "0A000", "not supported yet";
    InvalidGrantor = "0L000", "the role cannot grant that privilege";
    InvalidGrantOperation = "0LP01", "an invalid privilege or grantee";
    InvalidRole = "0P000", "the role specification is invalid";
    NoActiveHandler = "0Z002", "only allowed in an exception handler";
    CaseNotFound = "20000", "no branch of a CASE statement applies";
    CardinalityViolation = "21000", "a subquery or ON CONFLICT met a row more than once";
    DataException = "22000", "a value does not fit, such as a vector of another dimension";
    StringTooLong = "22001", "a string is longer than its type allows";
    NumericOutOfRange = "22003", "a number is out of its type's range";
    NullValueNotAllowed = "22004", "a NULL where a value is needed";
    ErrorInAssignment = "22005", "an assignment to a constant";
    DatetimeFormat = "22007", "not a date or time";
    DatetimeOverflow = "22008", "a date or time is out of range";
    InvalidTimeZoneDisplacement = "22009", "a time zone's offset is out of range";
    SubstringError = "22011", "a substring of negative length";
    DivisionByZero = "22012", "division by zero";
    InvalidFrameOffset = "22013", "the offset of a window frame is NULL or negative";
    InvalidNtileArgument = "22014", "the argument of ntile is not positive";
    IntervalFieldOverflow = "22015", "an interval is out of range";
    InvalidNthValueArgument = "22016", "the argument of nth_value is not positive";
    InvalidUseOfEscape = "2200C", "an escape character is used incorrectly";
    ZeroLengthCharacterString = "2200F", "an empty string where a lexeme is needed";
    InvalidJsonDatetimeArgument = "22031", "a JSON item is not a date or time";
    InvalidJsonSubscript = "22033", "a subscript of a JSON path is not a position in the array";
    NonNumericJsonItem = "22036", "a numeric method of a JSON path met another value";
    SingletonJsonItemRequired = "22038", "a JSON path must yield exactly one item";
    JsonArrayNotFound = "22039", "a step of a JSON path needs an array";
    JsonMemberNotFound = "2203A", "a JSON object does not have the key";
    JsonNumberNotFound = "2203B", "a sign in a JSON path needs a number";
    JsonObjectNotFound = "2203C", "a step of a JSON path needs an object";
    InvalidEscape = "22025", "an invalid escape sequence";
    CharacterNotInRepertoire = "22021", "bytes that are not UTF-8, or a NUL in text";
    InvalidParameterValue = "22023", "an option or argument is unknown or out of range";
    InvalidRegularExpression = "2201B", "an invalid regular expression";
    InvalidLogarithmArgument = "2201E", "the logarithm of zero or less";
    InvalidPowerArgument = "2201F", "an invalid argument of a root or power function";
    InvalidWidthBucketArgument = "2201G", "width_bucket with no buckets or equal bounds";
    SequenceLimitExceeded = "2200H", "the sequence has no further value";
    InvalidRowCount = "2201W", "LIMIT is negative";
    InvalidRowOffset = "2201X", "OFFSET is negative";
    StringLengthMismatch = "22026", "a bit string has the wrong length";
    InvalidTextRepresentation = "22P02", "text that is not a value of the type";
    InvalidBinaryRepresentation = "22P03", "bytes that are not a value of the type";
    BadCopyFormat = "22P04", "COPY data that does not follow the format";
    ArraySubscriptError = "2202E", "a subscript, or a byte or bit position, is out of range";
    InvalidTablesampleRepeat = "2202G", "the seed of `TABLESAMPLE` is NULL";
    InvalidTablesampleArgument = "2202H", "the percentage of `TABLESAMPLE` is NULL or out of range";
    UntranslatableCharacter = "22P05", "a character that text cannot hold";
    NotNullViolation = "23502", "a NULL in a NOT NULL column";
    ForeignKeyViolation = "23503", "a foreign key refers to a missing row, or a deleted or changed key is still referenced";
    UniqueViolation = "23505", "the key exists already";
    CheckViolation = "23514", "a CHECK constraint forbids the row";
    ExclusionViolation = "23P01", "two rows conflict under an exclusion constraint";
    InvalidCursorState = "24000", "the cursor is not on a row of the table";
    ActiveTransaction = "25001", "not allowed in this state of the session";
    ReadOnly = "25006", "the transaction is read-only, or the node after a failed write";
    NoActiveTransaction = "25P01", "there is no transaction in progress";
    InFailedTransaction = "25P02", "the transaction has failed and must be rolled back";
    IdleInTransactionTimeout = "25P03", "the session was idle in a transaction for too long";
    TransactionTimeout = "25P04", "the transaction has lasted longer than transaction_timeout";
    InvalidStatementName = "26000", "no such prepared statement";
    InvalidAuthorization = "28000", "the connection is not allowed";
    InvalidPassword = "28P01", "the password is wrong, or there is no such user";
    InvalidTransactionTermination = "2D000", "the routine cannot commit or roll back here";
    NoReturnStatement = "2F005", "a function has ended without RETURN";
    InvalidCatalogName = "3D000", "no such database";
    InvalidCursorName = "34000", "no such portal";
    InvalidSchemaName = "3F000", "no such schema";
    ExternalRoutineInvocationException = "39000", "a function of an extension refused its argument";
    InvalidSavepoint = "3B001", "no such savepoint";
    SerializationFailure = "40001", "a conflict with a concurrent transaction; retry the transaction";
    StatementCompletionUnknown = "40003", "the statement may have taken effect, so do not repeat it";
    DeadlockDetected = "40P01", "transactions wait for each other's locks";
    SyntaxError = "42601", "the statement does not parse";
    InsufficientPrivilege = "42501", "not permitted";
    CannotCoerce = "42846", "no such cast";
    GroupingError = "42803", "a column must be grouped or aggregated";
    WindowingError = "42P20", "a window function is misplaced";
    DatatypeMismatch = "42804", "an expression has the wrong type";
    IndeterminateDatatype = "42P18", "the type of a parameter cannot be determined";
    CollationMismatch = "42P21", "two explicit collations conflict";
    IndeterminateCollation = "42P22", "two columns with different collations are compared";
    AmbiguousParameter = "42P08", "the type of a parameter is ambiguous";
    UndefinedObject = "42704", "no such type, index or stream";
    UndefinedColumn = "42703", "no such column";
    UndefinedFunction = "42883", "no such function or operator";
    DuplicateFunction = "42723", "a routine with these argument types exists already";
    InvalidFunctionDefinition = "42P13", "the definition of a routine contradicts itself";
    TriggerProtocolViolated = "39P01", "a trigger function returned an invalid result";
    TriggeredDataChangeViolation = "27000", "a routine that the statement called has changed the row";
    AmbiguousFunction = "42725", "several functions or operators fit equally well";
    UndefinedTable = "42P01", "no such collection";
    InvalidName = "42602", "text that is not a name";
    NameTooLong = "42622", "a label that is too long";
    GeneratedAlways = "428C9", "a value for a column that is always generated";
    UndefinedParameter = "42P02", "no such parameter";
    DuplicateColumn = "42701", "the column is named twice";
    DuplicateDatabase = "42P04", "the database exists already";
    DuplicateSchema = "42P06", "the schema exists already";
    ReservedName = "42939", "a name that belongs to the system";
    DuplicateTable = "42P07", "the relation exists already";
    DuplicateObject = "42710", "the object exists already";
    DuplicatePreparedStatement = "42P05", "the prepared statement exists already";
    DuplicateCursor = "42P03", "the portal exists already";
    AmbiguousColumn = "42702", "the column's name is ambiguous";
    AmbiguousAlias = "42P09", "several tables have the name";
    DuplicateAlias = "42712", "the table's name is given twice";
    InvalidForeignKey = "42830", "a foreign key does not fit the keys that it refers to";
    InvalidRecursion = "42P19", "a recursive reference is not allowed here";
    InvalidColumnReference = "42P10", "the column cannot be referenced here";
    InvalidCursorDefinition = "42P11", "the statement cannot be read as a cursor";
    InvalidObjectDefinition = "42P17", "the definition of an object is not possible";
    InvalidTableDefinition = "42P16", "the definition of a relation contradicts itself";
    WrongObjectType = "42809", "the object is of another kind";
    WithCheckOptionViolation = "44000", "a row that is written through a view does not satisfy its condition";
    InsufficientResources = "53000", "the operating system cannot provide a thread or a file descriptor";
    DiskFull = "53100", "the disk is full; reads still work";
    OutOfMemory = "53200", "The statement has reached its memory limit.";
    TooManyConnections = "53300", "too many connections";
    ConfigurationLimitExceeded = "53400", "temporary files exceed their limit";
    BudgetExceeded = "53N01", "a role or an end user has reached a limit of its budget";
    ProgramLimitExceeded = "54000", "the statement exceeds a limit";
    StatementTooComplex = "54001", "the statement is nested too deeply or has too many terms";
    TooManyColumns = "54011", "too many columns";
    TooManyArguments = "54023", "too many arguments of a function";
    DependentObjectsStillExist = "2BP01", "other objects depend on the object";
    ObjectNotInPrerequisiteState = "55000", "not possible in the object's present state";
    ObjectInUse = "55006", "the object is in use";
    CantChangeRuntimeParam = "55P02", "the setting cannot be changed in a session";
    LockNotAvailable = "55P03", "another transaction holds the lock of a row";
    FormatVersion = "55N01", "files of another format version, which another release has written";
    SchemaMismatch = "55N02", "the schema no longer fits the one that the client was generated for";
    QueryCanceled = "57014", "the statement was cancelled or timed out";
    AdminShutdown = "57P01", "the server is shutting down";
    CannotConnectNow = "57P03", "the server is not accepting requests now";
    UndefinedFile = "58P01", "there is no such file on the server";
    IoError = "58030", "an I/O error; the outcome of a write is unknown";
    SnapshotTooOld = "72000", "the history that the statement reads has been trimmed";
    RaiseException = "P0001", "a routine has raised an error";
    NoDataFound = "P0002", "INTO STRICT found no row";
    TooManyRows = "P0003", "INTO found more than one row";
    AssertFailure = "P0004", "an assertion of a routine has failed";
    Internal = "XX000", "an internal error";
    DataCorrupted = "XX001", "stored data is corrupt";
}

impl fmt::Display for SqlState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_five_characters_and_unique() {
        let mut seen = std::collections::BTreeSet::new();
        for (state, code, text) in SqlState::TABLE {
            assert_eq!(code.len(), 5);
            assert!(seen.insert(*code), "{code} twice");
            assert!(!text.is_empty());
            assert_eq!(SqlState::from_code(code), Some(*state));
        }
    }
}
