// The backups, a backup on request, and the schedules that make backups.

import { useQuery } from "@tanstack/react-query";
import { CalendarClock, CircleCheck, DatabaseBackup } from "lucide-react";
import { useSession } from "../../api/session";
import { moment } from "../../format";
import { quoteName, quoteText } from "../../sql/text";
import { Code } from "../../ui/Code";
import { TextField, useForm } from "../../ui/fields";
import { RecordsCard } from "../../ui/RecordsCard";
import { DialogButton, DropButton, StatementDialog, type Closable } from "../../ui/StatementDialog";
import { Empty, Loaded } from "../../ui/states";
import { Backups } from "./Health";
import { read } from "./metrics";

type Schedule = Record<"schema_name" | "name" | "timing" | "statement", string> &
  Record<"next_run" | "last_result", string | null>;

export function BackupsTab() {
  const { superuser } = useSession();
  const reading = useQuery({ queryKey: ["reading"], queryFn: read, enabled: superuser });
  if (!superuser) return <Empty icon={DatabaseBackup} title="Only superusers make backups" />;
  return (
    <div className="page-body">
      <Loaded query={reading}>
        {(now) => (
          <Backups
            now={now}
            aside={
              <DialogButton
                variant="primary"
                icon={DatabaseBackup}
                dialog={(onClose) => <BackupDialog onClose={onClose} />}
              >
                Back up now
              </DialogButton>
            }
          />
        )}
      </Loaded>
      <RecordsCard<Schedule>
        title="Scheduled backups"
        aside={
          <DialogButton icon={CalendarClock} dialog={(onClose) => <BackupDialog isScheduled onClose={onClose} />}>
            New schedule
          </DialogButton>
        }
        statement={{ sql: "SELECT * FROM ndb_schedules WHERE statement ILIKE 'backup%' ORDER BY name" }}
        rowKey={({ schema_name, name }) => `${schema_name}.${name}`}
        empty="No schedule of this database makes a backup."
        columns={[
          { title: "Name", cell: ({ name }) => <b>{name}</b> },
          { title: "Statement", style: "wide", cell: ({ statement }) => <Code sql={statement} /> },
          { title: "When", cell: ({ timing }) => <code>{timing}</code> },
          { title: "Next run", cell: ({ next_run }) => next_run && moment(next_run) },
          { title: "Last result", cell: ({ last_result }) => last_result },
          {
            title: "",
            style: "number",
            cell: ({ schema_name, name }) => (
              <DropButton name={name} sql={`DROP SCHEDULE ${quoteName(schema_name)}.${quoteName(name)}`}>
                The backups that it has made are kept.
              </DropButton>
            ),
          },
        ]}
      />
      <p className="muted">
        <code>ndb backups LOCATION</code> lists the times that can be restored. <code>ndb restore</code> restores one
        into a new data directory.
      </p>
    </div>
  );
}

function BackupDialog({ isScheduled, onClose }: Closable & { isScheduled?: boolean }) {
  const [{ location, name, cron }, bind] = useForm({ location: "", name: "nightly_backup", cron: "30 2 * * *" });
  const schedule = isScheduled ? `CREATE SCHEDULE ${quoteName(name)} CRON ${quoteText(cron)}\n  AS ` : "";
  return (
    <StatementDialog
      title={isScheduled ? "Schedule a backup" : "Back up now"}
      action={isScheduled ? "Create" : "Back up"}
      statements={[location && `${schedule}BACKUP TO ${quoteText(location)}`]}
      outcome={isScheduled ? undefined : () => <Empty icon={CircleCheck} title={`Backed up to ${location}`} />}
      onClose={onClose}
    >
      <TextField
        label="Location"
        placeholder="/backups/nodedb"
        hint="An absolute path on the server, or s3://bucket/prefix. Later backups to the same location are incremental."
        {...bind("location")}
      />
      {isScheduled && (
        <div className="pair">
          <TextField label="Name" {...bind("name")} />
          <TextField label="When" hint="Minute, hour, day, month and weekday, as for cron, in UTC." {...bind("cron")} />
        </div>
      )}
    </StatementDialog>
  );
}
