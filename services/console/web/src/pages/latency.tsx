// Latency: a heatmap, and the stages, causes and incidents of the selected area.

import { useState } from "preact/hooks";
import { query, send, usePoll } from "../api";
import type { IncidentList, LatencySummary } from "../api-types";
import { RangePicker, rangeMs, useHeatmap } from "../components/chart";
import { Segments, saveFile, toast } from "../components/forms";
import { Icon } from "../components/icon";
import { Card, Empty, Loaded, Meter, Names, Notice, PageHeader } from "../components/layout";
import { Pager, Table } from "../components/table";
import { clock, count, millis, plural, recent, visible, zone } from "../format";
import type { CauseTotal } from "../reports";
import { go, param, setParams, to, withParams } from "../router";
import { type Area, HeatmapCanvas } from "./latency/heatmap";
import { IncidentDetail, Stage, causeName } from "./latency/incident";

function selectedArea(): Area | undefined {
  const [fromMs, toMs, minMs, maxMs] = param("area").split(",").map(Number);
  return fromMs > 0 && toMs > 0 && minMs >= 0 && maxMs > 0
    ? { fromMs, toMs, minMs, maxMs }
    : undefined;
}

const INCIDENT_ROWS = 5;

export function Latency() {
  const [api, area, client] = [param("api"), selectedArea(), param("client")];
  const heatmap = useHeatmap({ api });
  // Without a selection, the window moves with every request.
  const useReport = <T,>(resource: string, more = {}) =>
    usePoll<T>(resource + query({ ...more, ...area, range: rangeMs() }), 5000, async (signal) => {
      const window = { from_ms: area?.fromMs ?? Date.now() - rangeMs(), to_ms: area?.toMs };
      return (
        await send("GET", resource + query({ ...window, ...more }), undefined, signal)
      ).json();
    });
  const summary = useReport<LatencySummary>("/latency");
  const incidents = useReport<IncidentList>("/latency/incidents", {
    client_id: client,
    min_ms: area?.minMs,
    max_ms: area?.maxMs,
  });
  const openIncident = (id: string) => go(withParams({ incident: id }));
  const offset = Number(param("offset")) || 0;
  return (
    <>
      <PageHeader title="Latency">
        <Download
          label="Trace"
          resource="/diagnostics/trace"
          file="corelog-trace.json"
          hint="Records two seconds of requests, for Perfetto"
        />
        <Download
          label="Debug bundle"
          resource="/diagnostics/bundle"
          file="corelog-bundle.tar.gz"
          hint="State and latency data for a bug report, without records"
        />
        <RangePicker />
      </PageHeader>
      <Loaded poll={heatmap}>
        {(data) =>
          !data.enabled ? (
            <Card>
              <Empty icon="latency" title="The flight recorder is off">
                <p>Remove recorder = false from the brokers' configuration.</p>
              </Empty>
            </Card>
          ) : (
            <>
              <Card
                title="Requests by time and latency"
                aside={
                  <>
                    <span class="muted grow">
                      Drag to select an area. Click a circle to see that slow request.
                    </span>
                    <Segments
                      label="Requests"
                      choices={[
                        ["", "All"],
                        ["produce", "Produce"],
                        ["fetch", "Fetch"],
                        ["other", "Other"],
                      ]}
                      value={api}
                      set={(api) => setParams({ api })}
                    />
                  </>
                }
              >
                <HeatmapCanvas
                  heatmap={data}
                  incidents={incidents.data?.incidents ?? []}
                  area={area}
                  open={openIncident}
                  select={(it) =>
                    setParams({
                      offset: null,
                      area: it && [it.fromMs, it.toMs, it.minMs, it.maxMs].join(","),
                    })
                  }
                />
              </Card>
              {(area || client) && (
                <Notice>
                  {area && `Selected: ${clock(area.fromMs)} to ${clock(area.toMs)} ${zone}. `}
                  {client && `Incidents of the client ${visible(client)}. `}
                  <a href={withParams({ area: null, client: null })}>Clear</a>
                </Notice>
              )}
              <Loaded poll={incidents}>
                {(list) => (
                  <Card title="Slowest requests">
                    <Table
                      rows={list.incidents.slice(offset, offset + INCIDENT_ROWS)}
                      id={(it) => it.id}
                      source={offset ? undefined : incidents.source}
                      open={(it) => openIncident(it.id)}
                      empty={`No request was unusually slow in this ${area ? "area" : "time range"}.`}
                      columns={[
                        {
                          name: `Time (${zone})`,
                          cell: (it) => (
                            <a href={withParams({ incident: it.id })}>{recent(it.start_ms)}</a>
                          ),
                        },
                        { name: "Latency", class: "number", cell: (it) => millis(it.slowest_ms) },
                        { name: "Cause", cell: (it) => causeName(it.cause) },
                        { name: "Explanation", class: "fill muted", cell: (it) => it.explanation },
                        {
                          name: "Clients",
                          cell: (it) => <Names names={it.client_ids} href={to.client} most={1} />,
                        },
                        { name: "Requests", class: "number", cell: (it) => count(it.victims) },
                      ]}
                    />
                    <Pager total={list.incidents.length} size={INCIDENT_ROWS} />
                  </Card>
                )}
              </Loaded>
              <Loaded poll={summary}>
                {(summary) => (
                  <div class="columns">
                    <Stages summary={summary} api={api} />
                    <Causes causes={summary.causes} />
                  </div>
                )}
              </Loaded>
            </>
          )
        }
      </Loaded>
      {param("incident") && (
        <IncidentDetail
          key={param("incident")}
          id={param("incident")}
          close={() => setParams({ incident: null })}
        />
      )}
    </>
  );
}

function Download({
  label,
  resource,
  file,
  hint,
}: Record<"label" | "resource" | "file" | "hint", string>) {
  const [isBusy, setBusy] = useState(false);
  const download = async () => {
    setBusy(true);
    await send("GET", resource)
      .then(async (response) => saveFile(file, await response.blob()))
      .catch((error) => toast(error.message));
    setBusy(false);
  };
  return (
    <button title={hint} disabled={isBusy} onClick={download}>
      <Icon name="download" />
      {isBusy ? "Recording…" : label}
    </button>
  );
}

function Stages({ summary, api }: { summary: LatencySummary; api: string }) {
  const { apis } = summary;
  const others = apis.filter((it) => !["produce", "fetch"].includes(it.total.name));
  const chosen =
    api === "other"
      ? others[0]
      : (apis.find((it) => it.total.name === (api || "produce")) ?? (api ? undefined : apis[0]));
  const stages = chosen?.stages.filter((it) => it.name !== "poll") ?? [];
  const longest = Math.max(...stages.map((it) => it.p99_ms));
  return (
    <Card
      title="Where the time goes"
      aside={
        chosen && (
          <span class="muted">{plural(chosen.total.count, `${chosen.total.name} request`)}</span>
        )
      }
    >
      <Table
        rows={chosen ? [chosen.total, ...stages] : []}
        id={(it) => it.name}
        empty="No requests in this time range."
        columns={[
          {
            name: "Stage",
            cell: (it) => (it === chosen!.total ? <b>Total</b> : <Stage name={it.name} />),
          },
          { name: "p50", class: "number", cell: (it) => millis(it.p50_ms) },
          {
            name: "p99",
            class: "number",
            cell: (it) =>
              it === chosen!.total ? (
                millis(it.p99_ms)
              ) : (
                <Meter share={it.p99_ms / longest}>{millis(it.p99_ms)}</Meter>
              ),
          },
          { name: "Max", class: "number", cell: (it) => millis(it.max_ms) },
        ]}
      />
    </Card>
  );
}

function Causes({ causes }: { causes: CauseTotal[] }) {
  return (
    <Card title="Why requests were slow">
      <Table
        rows={causes.filter((it) => it.requests > 0 || it.total_ms > causes[0].total_ms / 100)}
        id={(it) => it.cause}
        empty="No slow requests in this time range."
        columns={[
          { name: "Cause", cell: (it) => causeName(it.cause) },
          { name: "Requests", class: "number", cell: (it) => count(it.requests) },
          {
            name: "Time lost",
            class: "number",
            cell: (it) => (
              <Meter share={it.total_ms / causes[0].total_ms}>{millis(it.total_ms)}</Meter>
            ),
          },
        ]}
      />
    </Card>
  );
}
