// The frame around the pages: login, navigation, and what is shown if a page fails.

import { useQuery } from "@tanstack/react-query";
import {
  Activity,
  Boxes,
  CircleHelp,
  Database,
  Funnel,
  LogOut,
  Moon,
  Radio,
  Search,
  ShieldCheck,
  SquareTerminal,
  Sun,
  Table2,
  UserRound,
  Waypoints,
} from "lucide-react";
import { Component, lazy, Suspense, useEffect, useState, type ReactNode } from "react";
import { chosenDatabase, problemOf, switchDatabase } from "../api/http";
import { useRecords } from "../api/query";
import { fetchSession, logOut, SessionContext, useSession } from "../api/session";
import { restoreWorkspace } from "../pages/query/tabs";
import { useStore } from "../store";
import { Button } from "../ui/controls";
import { Dialog } from "../ui/Dialog";
import { DialogButton } from "../ui/StatementDialog";
import { Empty, ErrorNote, Loading } from "../ui/states";
import { FileDrop } from "./FileDrop";
import { Help } from "./Help";
import { LoginForm } from "./LoginForm";
import { NoPassword } from "./NoPassword";
import { amend, href, useRoute } from "./route";
import { theme, toggleTheme } from "./theme";
import "./shell.css";

const PAGES = [
  { id: "query", title: "Query", icon: SquareTerminal, View: lazy(() => import("../pages/query/QueryPage")) },
  { id: "plan", title: "Plan", icon: Funnel, View: lazy(() => import("../pages/plan/PlanPage")) },
  { id: "data", title: "Data", icon: Table2, View: lazy(() => import("../pages/data/DataPage")) },
  { id: "schema", title: "Schema", icon: Boxes, View: lazy(() => import("../pages/schema/SchemaPage")) },
  { id: "search", title: "Search", icon: Search, View: lazy(() => import("../pages/search/SearchPage")) },
  { id: "graph", title: "Graph", icon: Waypoints, View: lazy(() => import("../pages/graph/GraphPage")) },
  { id: "events", title: "Events", icon: Radio, View: lazy(() => import("../pages/events/EventsPage")) },
  { id: "access", title: "Access", icon: ShieldCheck, View: lazy(() => import("../pages/access/AccessPage")) },
  { id: "server", title: "Server", icon: Activity, View: lazy(() => import("../pages/server/ServerPage")) },
] as const;

async function openSession() {
  const session = await fetchSession();
  if (session) restoreWorkspace(session);
  return session;
}

export function App() {
  const session = useQuery({ queryKey: ["session"], queryFn: openSession, staleTime: "static" });
  if (session.isPending) return <Loading />;
  if (session.data) {
    return (
      <SessionContext value={session.data}>
        <Frame />
      </SessionContext>
    );
  }
  return (
    <main className="gate">
      <div className="card">
        <img src="/icon.svg" alt="" width={40} height={40} />
        <h1>{session.error ? "NodeDB" : "Log in to NodeDB"}</h1>
        {!session.error && chosenDatabase !== null && (
          <p>
            The Raft group of the database <b>{chosenDatabase}</b> needs its own login.
          </p>
        )}
        {session.error ? <ErrorNote error={session.error} onRetry={session.refetch} /> : <LoginForm />}
        {chosenDatabase !== null && <Button onClick={() => switchDatabase(null)}>Open the default database</Button>}
        {session.error && /^group \d+ /.test(problemOf(session.error).message) && <OtherDatabase />}
      </div>
    </main>
  );
}

/** Leads to a database of another Raft group while that of the chosen database cannot be reached. */
function OtherDatabase() {
  return (
    <form className="stack" action={(form) => switchDatabase(String(form.get("database")))}>
      <label className="field">
        Another database
        <input name="database" autoCapitalize="none" required />
      </label>
      <Button type="submit">Open it</Button>
    </form>
  );
}

function Frame() {
  const route = useRoute();
  const page = PAGES.find(({ id }) => id === route.page) ?? PAGES[0];
  const isDark = useStore(theme) === "dark";
  const { user, database } = useSession();
  const linked = route.params.get("database") ?? database;
  const [showsAccount, setShowsAccount] = useState(false);
  useEffect(() => {
    document.title = `${page.title} · NodeDB`;
  }, [page]);
  return (
    <div className="frame">
      <button className="skip" onClick={() => document.querySelector("main")?.focus()}>
        Skip to the page
      </button>
      <header className="sidebar">
        <div className="brand">
          <img src="/icon.svg" alt="" width={24} height={24} />
          NodeDB
        </div>
        <nav aria-label="Pages">
          {PAGES.map(({ id, title, icon: Icon }) => (
            <a key={id} href={href(id)} aria-current={id === page.id ? "page" : undefined}>
              <Icon />
              {title}
            </a>
          ))}
        </nav>
        <div className="sidebar-end">
          <NoPassword />
          <DialogButton
            className="help"
            variant="ghost"
            icon={CircleHelp}
            label="Help"
            dialog={(onClose) => <Help page={page.title} onClose={onClose} />}
          >
            <span className="wide-only">Help</span>
          </DialogButton>
          <button className="account" onClick={() => setShowsAccount(true)} title="User and database">
            <UserRound />
            <span>
              <b className="ellipsis">{user}</b>
              <small className="ellipsis">in {database}</small>
            </span>
          </button>
          <Button
            variant="ghost"
            icon={isDark ? Sun : Moon}
            label={isDark ? "Light theme" : "Dark theme"}
            onClick={toggleTheme}
          />
        </div>
      </header>
      <main tabIndex={-1}>
        <PageBoundary key={page.id}>
          <Suspense fallback={<Loading />}>
            {linked === database ? (
              <page.View />
            ) : (
              <Empty
                icon={Database}
                title={`This link is for the database ${linked}`}
                actions={
                  <Button variant="primary" onClick={() => switchDatabase(linked)}>
                    Switch to it
                  </Button>
                }
              >
                You are in {database}.
              </Empty>
            )}
          </Suspense>
        </PageBoundary>
      </main>
      <FileDrop />
      {showsAccount && <Account onClose={() => setShowsAccount(false)} />}
    </div>
  );
}

function Account({ onClose }: { onClose(): void }) {
  const { user, database, superuser, authentication, version } = useSession();
  const databases = useRecords<{ name: string }>({
    sql: "SELECT datname AS name FROM pg_database WHERE NOT datistemplate AND has_database_privilege(oid, 'CONNECT') ORDER BY 1",
  });
  return (
    <Dialog title="User and database" size="small" onClose={onClose}>
      <p>
        You are <b>{user}</b>
        {superuser && ", a superuser"}.{authentication === "none" && " This server asks for no password."}
      </p>
      <label className="field">
        Database
        <select
          value={database}
          onChange={(event) => (amend({ database: undefined }), switchDatabase(event.target.value))}
        >
          {(databases.data ?? [{ name: database }]).map(({ name }) => (
            <option key={name} value={name}>
              {name}
            </option>
          ))}
        </select>
      </label>
      {authentication === "session" ? (
        <Button icon={LogOut} onClick={logOut}>
          Log out
        </Button>
      ) : (
        <details>
          <summary>Log in as another user</summary>
          <LoginForm />
        </details>
      )}
      <small className="muted">
        NodeDB {version} ·{" "}
        <a href="/licenses.txt" target="_blank">
          Licences
        </a>{" "}
        ·{" "}
        <a href="/openapi.json" target="_blank">
          OpenAPI
        </a>
      </small>
    </Dialog>
  );
}

class PageBoundary extends Component<{ children: ReactNode }, { error?: unknown }> {
  state: { error?: unknown } = {};
  static getDerivedStateFromError = (error: unknown) => ({ error });

  render() {
    if (!this.state.error) return this.props.children;
    return (
      <div className="page-body">
        <h1>This page cannot be shown</h1>
        <ErrorNote error={this.state.error} onRetry={() => location.reload()} />
      </div>
    );
  }
}
