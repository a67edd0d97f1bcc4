// The Access page: who can log in, and what they can read and write.

import { TabbedPage } from "../../shell/TabbedPage";
import { Policies } from "./Policies";
import { Providers } from "./Providers";
import { Roles } from "./Roles";
import { Tokens } from "./Tokens";
import "./access.css";

export default function AccessPage() {
  return <TabbedPage title="Access" tabs={{ Roles, Tokens, Policies, "End users": Providers }} />;
}
