import { Link } from "lucide-react";
import { useSession } from "../api/session";
import { CopyButton } from "../ui/controls";
import { Dialog } from "../ui/Dialog";
import { DialogButton } from "../ui/StatementDialog";
import { Note } from "../ui/states";
import { href, useRoute } from "./route";

/** Shows a link to the present page and database. `params` are added to it, and `refusal` says why there is no link. */
export function ShareButton({
  page,
  params,
  refusal,
}: {
  page: string;
  params?: Record<string, string | undefined>;
  refusal?: string;
}) {
  const [route, { database }] = [useRoute(), useSession()];
  const link = () =>
    new URL(href(page, { ...Object.fromEntries(route.params), ...params, database }), location.href).href;
  return (
    <DialogButton
      variant="ghost"
      icon={Link}
      label="Share"
      dialog={(onClose) => (
        <Dialog title="Share" onClose={onClose} footer={!refusal && <CopyButton text={link}>Copy the link</CopyButton>}>
          {refusal ? (
            <Note hue="amber">{refusal}</Note>
          ) : (
            <>
              <input
                className="mono"
                aria-label="Link"
                readOnly
                value={link()}
                onFocus={({ target }) => target.select()}
              />
              <p className="muted">
                The link has what you have entered, but no results and no login. Others see what their own privileges
                allow.
              </p>
            </>
          )}
        </Dialog>
      )}
    >
      <span className="wide-only">Share</span>
    </DialogButton>
  );
}
