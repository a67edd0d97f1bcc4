// The warning that the server lets root and its own user in as the superuser, without a password.

import { useQuery } from "@tanstack/react-query";
import { TriangleAlert } from "lucide-react";
import { admitsAnybody, useSession } from "../api/session";
import { Dialog } from "../ui/Dialog";
import { DialogButton } from "../ui/StatementDialog";

export function NoPassword() {
  const { authentication } = useSession();
  // A user with a password can log in although the superuser has none.
  const asked = useQuery({ queryKey: ["open"], queryFn: admitsAnybody, enabled: authentication !== "none" });
  if (authentication !== "none" && !asked.data) return null;
  return (
    <DialogButton
      className="no-password"
      data-hue="amber"
      variant="ghost"
      icon={TriangleAlert}
      label="No password"
      dialog={(onClose) => (
        <Dialog title="This server has no password" size="small" onClose={onClose}>
          <p>Root and the user that runs the server can connect as the superuser, with all their programs.</p>
          <p>To set a password, run this command there:</p>
          <pre className="statement">ndb passwd</pre>
        </Dialog>
      )}
    >
      <span className="wide-only">No password</span>
    </DialogButton>
  );
}
