package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"

	"github.com/spf13/cobra"
)

func newStatus(e *env) *cobra.Command {
	var data string
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the status of a node",
		Long: `Show a running node's log and view, the zone, free space and lag of every node, the replicas and
shards of each group, the progress of rebalancing, and the replicated services and objects.

Without --data, show every node mounted on this machine. With --json, print one object per node.`,
		Example: `  dfs status
  dfs status --data /var/lib/dfs
  dfs status --json | jq .subgroups[].persisted`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			nodes := []string{data}
			if data == "" {
				var err error
				if nodes, err = mountedNodes(); err != nil {
					return err
				}
			}
			return e.status(cmd.Context(), nodes, asJSON)
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// mountedNodes returns the data directories of all local dfs mounts, taken from their mount
// sources.
func mountedNodes() ([]string, error) {
	mounts, err := mountpoint.List()
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "list the mounts")
	}
	var found []string
	for _, m := range mounts {
		if m.Type == mountpoint.Type && filepath.IsAbs(m.Source) && !slices.Contains(found, m.Source) {
			found = append(found, m.Source)
		}
	}
	if len(found) == 0 {
		return nil, hint.Add(errNotMounted{}, "start one with dfs node --data DIR or dfs up MOUNT; "+
			"name one that has no mount with --data")
	}
	return found, nil
}

// errNotMounted says that there is no node to ask.
type errNotMounted struct{}

func (errNotMounted) Error() string { return "no dfs is mounted on this machine" }
func (errNotMounted) Unwrap() error { return control.ErrNotRunning }

func (e *env) status(ctx context.Context, nodes []string, asJSON bool) error {
	var all []error
	for i, data := range nodes {
		st, err := control.GetStatus(ctx, data)
		if err != nil {
			all = append(all, err)
			continue
		}
		switch {
		case asJSON:
			enc := json.NewEncoder(e.stdout)
			enc.SetIndent("", "  ")
			if err := enc.Encode(st); err != nil {
				return err
			}
		default:
			if i > 0 {
				e.print("\n")
			}
			if st.Client != nil {
				e.print("%s", clientStatusText(st))
				continue
			}
			e.print("%s", statusText(st))
			if len(st.Clients) > 0 {
				e.print("\n")
				all = append(all, writeClients(e.stdout, st.Clients))
			}
		}
	}
	return errors.Join(all...)
}

// statusText formats the output of dfs status.
func statusText(st *control.Status) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	line := func(format string, args ...any) { fmt.Fprintf(w, format+"\n", args...) }
	phase := string(st.Phase)
	if st.Reason != "" {
		phase += ": " + st.Reason
	}
	line("node\t%d of cluster %s, %s", st.Node, st.Cluster, phase)
	if st.Clock.Problem != "" {
		line("clock\t%s", st.Clock.Problem)
	}
	line("process\t%d, up %v, dfs %s", st.PID, st.Now.Sub(st.Started).Round(time.Second), st.Program)
	line("mount\t%s", orNone(st.Mount))
	line("data\t%s", st.Data)
	line("log\t%s, %s of it not yet on disk; %s reserved in %d segments, %s free", bytesText(int64(st.Log.End)),
		bytesText(int64(st.Log.End-st.Log.Durable)), bytesText(st.Log.Bytes), st.Log.Segments, bytesText(st.Log.Free))
	if s := st.Log.GC; s != nil {
		line("space\t%s reclaimed %v ago", bytesText(s.Freed), st.Now.Sub(s.Ended).Round(time.Second))
	}
	if st.Log.Storage != "" {
		line("nvm\t%s", st.Log.Storage)
	}
	if st.Retention != nil {
		line("history\t%s, %d snapshots", retainedText(st.Retention), len(st.Retention.Snapshots))
	}
	limit := "no soft limit" // as in most programs that embed a node
	if st.Memory.Limit < math.MaxInt64 {
		limit = "soft limit " + bytesText(st.Memory.Limit)
	}
	line("memory\t%s resident, %s heap, %s", bytesText(st.Memory.Resident), bytesText(st.Memory.Heap), limit)
	if st.Certificate != nil {
		line("links\t%s, certificate until %s", linksText(st.Links), st.Certificate.UTC().Format("2006-01-02"))
	} else if st.Links != "" {
		line("links\t%s", linksText(st.Links))
	}
	noRDMA := whyNoRDMA(st)
	if noRDMA != "" {
		line("rdma\tnot used: %s", noRDMA)
	}
	if st.View == 0 {
		line("view\tnone yet")
	} else {
		line("view\t%d with members %s", st.View, membersText(st.Members))
	}
	if st.Replicas > 0 && len(st.Nodes) > 1 {
		line("layout\t%s, %s", countText(st.Replicas, "replica"), layoutText(st))
	}
	for _, g := range st.Groups {
		for _, m := range g.Mismatches {
			line("replica\t%s", mismatchText(g.Group, m, st.Now))
		}
	}
	w.Flush()

	writeTables(w, st, noRDMA)
	return b.String()
}

func mismatchText(g ids.Group, m control.Mismatch, now time.Time) string {
	if m.Resolved {
		return fmt.Sprintf("node %d differed from group %d %v ago, and has been rebuilt",
			m.Node, g, max(0, now.Sub(m.At.Time())).Round(time.Second))
	}
	return fmt.Sprintf("node %d DIFFERS from group %d and has not been rebuilt yet; see dfs scrub", m.Node, g)
}

// writeTables writes the tables of nodes, subgroups and multicast groups.
func writeTables(w *tabwriter.Writer, st *control.Status, noRDMA string) {
	line := func(format string, args ...any) { fmt.Fprintf(w, format+"\n", args...) }
	if len(st.Nodes) > 1 {
		line("\nNODE\tADDRESS\tSTATE\tZONE\tFREE\tLINK")
		for _, n := range st.Nodes {
			line("%d\t%s\t%s\t%s\t%s\t%s", n.Node, n.Address, nodeText(n, st.Node), cmp.Or(n.Zone, "-"), spaceText(n),
				linkText(n, noRDMA))
		}
		w.Flush()
	}
	if len(st.Subgroups) > 0 {
		line("\nSUBGROUP\tREPLICAS\tGROUP\tDELIVERED\tPERSISTED\tREADABLE UP TO")
		for _, l := range subgroupLines(st.Subgroups) {
			line("%s", l)
		}
		w.Flush()
	}
	writeGroups(w, st)
	writePrograms(w, st)
}

func linksText(links string) string {
	if links == control.LinksTLS {
		return "mutual TLS 1.3"
	}
	return "not encrypted"
}

// nodeText describes the state of node n as seen by self.
func nodeText(n control.Node, self ids.NodeID) string {
	text := "not connected"
	switch {
	case n.Node == self:
		text = "this node"
	case n.Connected:
		text = "connected"
	}
	if n.Leaving {
		text += ", leaving"
	}
	if n.Lost {
		text += ", lost"
	}
	if n.MovePending {
		text += ", move pending"
	}
	if n.Slow != "" {
		text += ", slow " + n.Slow
	}
	if n.Lag > 0 {
		text += fmt.Sprintf(", lag %.1fs", n.Lag)
	}
	switch {
	case n.Demoted:
		return text + ", a learner until it keeps up"
	case n.Full:
		return text + ", in the view, its disk is full"
	case n.InView:
		return text + ", in the view"
	case n.Expected:
		return text + ", admitted, not a member yet"
	}
	return text + ", not in the view"
}

func orNone(s string) string {
	if s == "" {
		return "none"
	}
	return s
}

// subgroupLines formats the subgroups, merging data shards with identical rows.
func subgroupLines(subs []control.Subgroup) []string {
	var texts []string
	alike := map[string][]ids.Subgroup{}
	for _, s := range subs {
		text := fmt.Sprintf("\t%s\t%d\t%s\t%s\t%s", replicasText(s), s.Group, s.Delivered, s.Persisted,
			timestampText(s.Frontier))
		if s.Subgroup == ids.Namespace {
			text = s.Name + text
		}
		if !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
		alike[text] = append(alike[text], s.Subgroup)
	}
	for i, text := range texts {
		if strings.HasPrefix(text, "\t") {
			texts[i] = shardsText(alike[text]) + text
		}
	}
	return texts
}

// shardsText lists data shards, or counts them if the list would be long.
func shardsText(shards []ids.Subgroup) string {
	text := "data " + rangesText(shards)
	if len(text) > 20 {
		text = fmt.Sprintf("%d data shards", len(shards))
	}
	return text
}

// rangesText prints ascending numbers as 1-4,7.
func rangesText(numbers []ids.Subgroup) string {
	var parts []string
	for i := 0; i < len(numbers); {
		last := i
		for last+1 < len(numbers) && numbers[last+1] == numbers[last]+1 {
			last++
		}
		if last == i {
			parts = append(parts, fmt.Sprint(numbers[i]))
		} else {
			parts = append(parts, fmt.Sprintf("%d-%d", numbers[i], numbers[last]))
		}
		i = last + 1
	}
	return strings.Join(parts, ",")
}

// replicasText lists a subgroup's replicas and its backfill targets.
func replicasText(s control.Subgroup) string {
	if len(s.Gaining) == 0 {
		return idsText(s.Replicas)
	}
	return idsText(s.Replicas) + " (adding " + idsText(s.Gaining) + ")"
}

func idsText(nodes []ids.NodeID) string {
	parts := make([]string, len(nodes))
	for i, n := range nodes {
		parts[i] = fmt.Sprint(n)
	}
	return strings.Join(parts, ",")
}

// membersText lists the members and marks the disconnected ones.
func membersText(members []control.Member) string {
	parts := make([]string, len(members))
	for i, m := range members {
		parts[i] = fmt.Sprint(m.Node)
		if !m.Connected {
			parts[i] += " (not connected)"
		}
	}
	return strings.Join(parts, ", ")
}

// timestampText formats a timestamp in a form that @t= accepts.
func timestampText(t hlc.Timestamp) string {
	if t <= 0 {
		return "-"
	}
	return t.Time().Format("2006-01-02T15:04:05.000Z07:00")
}

// ringsText shows how full each sender's ring is.
func ringsText(rings []control.Ring) string {
	parts := make([]string, len(rings))
	for i, r := range rings {
		percent := 0.0
		if r.Size > 0 {
			percent = 100 * float64(r.Used) / float64(r.Size)
		}
		parts[i] = fmt.Sprintf("%.0f%% of %s", percent, bytesText(r.Size))
	}
	return strings.Join(parts, ", ")
}

// whyNoRDMA returns the reason why no link is over RDMA; "" if some are, or if the reasons differ.
func whyNoRDMA(st *control.Status) string {
	why := ""
	for _, n := range st.Nodes {
		if n.Transport == "" {
			continue
		}
		if n.Why == "" || why != "" && n.Why != why {
			return ""
		}
		why = n.Why
	}
	return why
}

// linkText describes a node's transport and why it is not RDMA, unless that reason equals said.
func linkText(n control.Node, said string) string {
	switch {
	case n.Transport == "" && n.Why == "":
		return "-"
	case n.Transport == "":
		return n.Why
	case n.Why == said:
		return n.Transport
	}
	return n.Transport + ": " + n.Why
}
