import { cut } from "../format";
import { isKeyword, tokenize } from "../sql/text";

/** SQL with colours, cut after `lengthMax` characters. */
export function Code({ sql, lengthMax = 2000 }: { sql: string; lengthMax?: number }) {
  return (
    <code>
      {tokenize(cut(sql, lengthMax)).map(({ kind, text, from }) => {
        const style = kind === "word" && (isKeyword(text) || /^[A-Z]{2,}$/.test(text)) ? "keyword" : kind;
        return ["space", "word", "name", "symbol"].includes(style) ? (
          text
        ) : (
          <span key={from} className={`sql-${style}`}>
            {text}
          </span>
        );
      })}
    </code>
  );
}
