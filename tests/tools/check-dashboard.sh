#!/usr/bin/env bash
# check-dashboard.sh FILE: checks a dashboard against Grafana's TypeScript types, which it installs
# from npm into the cache directory. Unknown fields, panel types and enum values fail.
set -euo pipefail

GRAFANA=13.2.3 TYPESCRIPT=5.9.3

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"
dir=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/grafana-schema-$GRAFANA-$TYPESCRIPT
if [[ ! -f $dir/installed ]]; then
  ensure_packages npm=npm
  say "installing @grafana/schema $GRAFANA from npm"
  npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$dir" \
    "@grafana/schema@$GRAFANA" "typescript@$TYPESCRIPT" >&2
  touch "$dir/installed"
fi

work=$(mktemp -d "$dir/check-XXXXXX")
trap 'rm -rf "$work"' EXIT
panels=@grafana/schema/dist/esm/raw/composable
cat - "$1" >"$work/dashboard.ts" <<TYPESCRIPT
import type { Dashboard, FieldConfig, Panel, RowPanel } from "@grafana/schema";
import type * as stat from "$panels/stat/panelcfg/x/StatPanelCfg_types.gen";
import type * as timeline from "$panels/statetimeline/panelcfg/x/StateTimelinePanelCfg_types.gen";
import type * as series from "$panels/timeseries/panelcfg/x/TimeSeriesPanelCfg_types.gen";

// In JSON, enums are plain strings. Fields are optional, because Grafana fills in defaults.
type Json<T> = T extends string ? \`\${T}\` : T extends object ? { [K in keyof T]?: Json<T[K]> } : T;
type PanelOf<Type, Options, Custom> = { type: Type } & Json<
  Omit<Panel, "type" | "options" | "fieldConfig"> & {
    options: Options;
    fieldConfig: Omit<NonNullable<Panel["fieldConfig"]>, "defaults"> & {
      defaults: Omit<FieldConfig, "custom"> & { custom: Custom };
    };
  }
>;
type AnyPanel =
  | ({ type: "row" } & Json<Omit<RowPanel, "type">>)
  | PanelOf<"stat", stat.Options, never>
  | PanelOf<"state-timeline", timeline.Options, timeline.FieldConfig>
  | PanelOf<"timeseries", series.Options, series.FieldConfig>;

export const dashboard: Json<Omit<Dashboard, "panels">> & { panels: AnyPanel[] } =
TYPESCRIPT
"$dir/node_modules/.bin/tsc" --noEmit --strict --skipLibCheck --target es2022 --module preserve \
  "$work/dashboard.ts"
