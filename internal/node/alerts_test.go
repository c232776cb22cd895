package node

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/fs/usage"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/maintenance"
	"dfs/namespace"
	"dfs/tests/testenv"
)

// An observation is all that a scrape of node 1 reports at one time.
type observation struct {
	control.Status
	accounts maintenance.Accounts
	mount    mount.Stats
	minute   int
	dead     bool
}

// healthy returns a cluster of three nodes that is in use, and has no problem.
func healthy(minute int) *observation {
	now, all := time.Unix(0, 0).Add(time.Duration(minute)*time.Minute), []ids.NodeID{1, 2, 3}
	certificate := now.AddDate(0, 6, 0)
	o := &observation{minute: minute, Status: control.Status{
		Node: 1, Phase: control.Serving, Now: now, View: 1, Replicas: 3, Certificate: &certificate,
		Log:       control.Log{Free: 1e12, End: uint64(1000 * (minute + 1)), Durable: uint64(1000 * minute)},
		Subgroups: []control.Subgroup{{Frontier: hlc.FromTime(now)}},
		Scrub:     &control.ScrubStatus{Due: now.Add(time.Hour)},
		Retention: &control.Retention{},
		Clients:   []control.Client{{State: control.ClientMounted}, {State: control.ClientExpired}},
		Programs:  []control.Program{{Name: "cache", Copies: []control.Copy{{Ready: true}, {Ready: true}}}},
	}}
	for _, n := range all {
		o.Nodes = append(o.Nodes, control.Node{Node: n, InView: true, Connected: true, Total: 2e12, Free: 1e12})
		o.Members = append(o.Members, control.Member{Node: n, Connected: true})
	}
	for g := range ids.Group(3) {
		o.Groups = append(o.Groups, control.Group{
			Group: g, View: 1, Nodes: all, Wanted: all, Members: all, Namespace: g == 1, Shards: int(g),
			Rings: []control.Ring{{Size: 100}},
		})
	}
	o.Backup = &control.Backup{
		Latest: hlc.FromTime(now) + 1, Full: &control.BackupProgress{Copied: int64(minute), Total: 1e6},
	}
	o.accounts.Quotas = []usage.Quota{{Limits: namespace.Limits{Bytes: 100}, Bytes: 50}}
	o.mount.Failures = map[string]uint64{"EIO": 0, "EDQUOT": uint64(minute)}
	o.mount.Requests = []mount.Requests{{Name: "read", Count: 1, Buckets: map[float64]uint64{1: 1}}}
	return o
}

func (o *observation) collector() *collector {
	o.Health = health.Assess(&o.Status)
	return &collector{
		status:   func(context.Context) (*control.Status, error) { return &o.Status, nil },
		accounts: func(context.Context) *maintenance.Accounts { return &o.accounts },
		mount:    func() mount.Stats { return o.mount },
	}
}

// keep leaves so many nodes running.
func (o *observation) keep(nodes int) {
	o.Members = o.Members[:nodes]
	for i := range o.Groups {
		o.Groups[i].Members = o.Groups[i].Members[:nodes]
	}
	for i := nodes; i < len(o.Nodes); i++ {
		o.Nodes[i].InView, o.Nodes[i].Connected = false, false
	}
}

func (o *observation) report(kind control.Kind) {
	o.Nodes[1].Faults = []control.Fault{{Kind: kind, Node: 2}}
}

// failures maps the alerts that must fire, and no others, to what has happened since minute 10.
var failures = map[string]func(*observation){
	"":                                 func(*observation) {},
	"DfsClusterDown DfsNodeDown":       func(o *observation) { o.dead = true },
	"DfsNodeMissing DfsReplicaMissing": func(o *observation) { o.keep(2) },
	"DfsGroupDown DfsLastCopy DfsNodeMissing DfsNotServing DfsReplicaMissing": func(o *observation) {
		o.keep(1)
		o.Phase, o.Groups[0].Unavailable, o.Groups[1].Unavailable = control.Waiting, true, true
	},
	"DfsGroupDown":                  func(o *observation) { o.Groups[2].Unavailable = true },
	"DfsLastCopy DfsReplicaMissing": func(o *observation) { o.Groups[2].Members = []ids.NodeID{1} },
	"DfsStuck":                      func(o *observation) { o.Subgroups[0].Frontier = 1 },
	"DfsRequestsFail":               func(o *observation) { o.mount.Failures["EIO"] = uint64(o.minute) },
	"DfsClientExpired":              func(o *observation) { o.Clients[0].State = control.ClientExpired },
	"DfsCallsLost":                  func(o *observation) { o.Clients[0].Losses = control.Losses{Count: 1, Latest: o.Now} },
	"DfsProblem":                    func(o *observation) { o.report(health.ReplicaFailed) },
	"DfsNodeSlow":                   func(o *observation) { o.Nodes[2].Slow = "disk" },
	"DfsRingFull":                   func(o *observation) { o.Groups[1].Rings[0].Used = 99 },
	"DfsViewsChange":                func(o *observation) { o.Groups[1].View = ids.ViewID(o.minute) },
	"DfsClockWrong":                 func(o *observation) { o.Clock.Jump = -time.Hour; o.report(health.ClockWrong) },
	"DfsCertificateExpires":         func(o *observation) { o.Certificate = &o.Now },
	"DfsCorruptionFound":            func(o *observation) { o.Scrub.Corrupt, o.Scrub.Repaired = 1, 1 },
	"DfsCorruptionFound DfsCorruptionNotRepaired": func(o *observation) {
		o.Scrub.Corrupt, o.Scrub.Unrepaired = 1, 1
		o.report(health.Corrupt)
	},
	"DfsCorruptionNotRepaired":             func(o *observation) { o.report(health.RebuildStuck) },
	"DfsCorruptionFound DfsReplicaDamaged": func(o *observation) { o.Scrub.Rebuilds, o.Damaged = 1, []ids.Group{1} },
	"DfsReplicaDiffered": func(o *observation) {
		o.Groups[1].Mismatches = []control.Mismatch{{Node: 2, At: hlc.Timestamp(time.Minute), Resolved: true}}
	},
	"DfsScrubOverdue":        func(o *observation) { o.Scrub.Due = o.Now.AddDate(0, -2, 0) },
	"DfsRebalancingStuck":    func(o *observation) { o.Rebalancing = &control.Rebalancing{} },
	"DfsProgramLostCopy":     func(o *observation) { o.Programs[0].Copies[0].Ready = false },
	"DfsProgramConflict":     func(o *observation) { o.Programs[0].Copies[0].Conflict = 600 },
	"DfsDiskLow":             func(o *observation) { o.Log.Free = 1e9 },
	"DfsDiskFull DfsDiskLow": func(o *observation) { o.Log.Free = 0 },
	"DfsDiskFull":            func(o *observation) { o.Nodes[1].Full = true },
	"DfsDiskDown": func(o *observation) {
		o.Nodes[1].Disks = []control.Disk{{Number: 1, Path: "/srv/disk", State: "failed", Since: time.Unix(1, 0)}}
	},
	"DfsDiskHangs":      func(o *observation) { o.Log.Durable = 0 },
	"DfsQuotaFull":      func(o *observation) { o.accounts.Quotas[0].Bytes = 100 },
	"DfsWritesRefused":  func(o *observation) { o.accounts.Refused = 1 },
	"DfsHistoryThinned": func(o *observation) { o.accounts.ThinnedAt = hlc.FromTime(o.Now) },

	"DfsNotServing":        func(o *observation) { o.Restoring = true },
	"DfsBackupLate":        func(o *observation) { o.Backup.Age = time.Hour },
	"DfsBackupHalted":      func(o *observation) { o.Backup.Halted, o.Backup.Age = true, time.Hour },
	"DfsBackupDamaged":     func(o *observation) { o.Backup.Damaged = true },
	"DfsBackupUnchecked":   func(o *observation) { o.Backup.Checked = control.BackupChecked{Error: "denied", Stuck: true} },
	"DfsBackupNoRoom":      func(o *observation) { o.Backup.GivenUp = &control.BackupGivenUp{NoRoom: true} },
	"DfsBackupStuck":       func(o *observation) { o.Backup.Latest, o.Backup.Full.Copied = 0, 10 },
	"DfsBackupNotExpiring": func(o *observation) { o.Backup.ExpireError = "access denied" },
}

// scrapeSeries returns the samples of each series in promtool's notation, for minutes 0, step, ... last.
func scrapeSeries(t *testing.T, fail func(*observation), step, last int) map[string][]string {
	series := map[string][]string{}
	for i := 0; i*step <= last; i++ {
		o, samples := healthy(i*step), "up 0\n"
		if o.minute >= 10 {
			fail(o)
		}
		if !o.dead {
			samples = "up 1\n" + scrape(t, o.collector())
		}
		for line := range strings.Lines(samples) {
			if name, value, _ := strings.Cut(strings.TrimSpace(line), " "); name != "#" {
				series[name] = append(series[name], slices.Repeat([]string{"_"}, i-len(series[name]))...)
				series[name] = append(series[name], value)
			}
		}
		for name, values := range series {
			if len(values) == i {
				series[name] = append(values, "stale")
			}
		}
	}
	return series
}

// Prometheus's own evaluator runs the packaged rules on what the real collector exports. Each rule fires
// in some failure, and none in any other.
func TestAlerts(t *testing.T) {
	testenv.NeedPrograms(t, "promtool")
	rules, err := filepath.Abs("../../scripts/packaging/alerts.yml")
	must(t, err)
	type object = map[string]any
	for alerts, fail := range failures {
		step, last := 1, 30
		switch alerts {
		case "DfsScrubOverdue", "DfsRebalancingStuck": // they wait for up to a day
			step, last = 5, 25*60
		case "DfsBackupStuck", "DfsBackupNotExpiring", "DfsBackupUnchecked": // they wait for up to an hour
			step, last = 5, 90
		}
		var input, want []object
		for name, values := range scrapeSeries(t, fail, step, last) {
			metric, labels, _ := strings.Cut(strings.TrimSuffix(name, "}"), "{")
			name = fmt.Sprintf(`%s{job="photos",instance="a",%s}`, metric, labels)
			if metric != "up" && !strings.Contains(string(readFile(t, rules)), metric) {
				continue // promtool is slow with many series
			}
			input = append(input, object{"series": name, "values": strings.Join(values, " ")})
		}
		for alert := range strings.FieldsSeq(alerts) {
			want = append(want, object{"labels": fmt.Sprintf("{alertname=%q}", alert), "value": 1})
		}
		interval := fmt.Sprint(step, "m")
		test, err := json.Marshal(object{ // JSON is YAML
			"rule_files": []string{rules}, "evaluation_interval": interval,
			"tests": []object{{"interval": interval, "input_series": input, "promql_expr_test": []object{{
				"expr":      `group by (alertname) (ALERTS{alertstate="firing",severity=~"warning|critical"})`,
				"eval_time": fmt.Sprint(last, "m"), "exp_samples": want,
			}}}},
		})
		path := filepath.Join(t.TempDir(), "test.yml")
		must(t, err)
		must(t, os.WriteFile(path, test, 0o600))
		if out, err := exec.Command("promtool", "test", "rules", path).CombinedOutput(); err != nil {
			t.Errorf("%q: %v\n%s", alerts, err, out)
		}
	}
}

// Each rule has a test and an entry in the documentation, and the rules and the dashboard use only metrics
// and kinds of problems that exist.
func TestPackagedMonitoring(t *testing.T) {
	rules := readFile(t, "../../scripts/packaging/alerts.yml")
	dashboard := readFile(t, "../../scripts/packaging/dashboard.json")
	docs := string(readFile(t, "../../docs/operations.md"))
	tested := strings.Fields(strings.Join(slices.Collect(maps.Keys(failures)), " "))
	for _, m := range regexp.MustCompile(`alert: (\w+)`).FindAllStringSubmatch(string(rules), -1) {
		if !slices.Contains(tested, m[1]) || !strings.Contains(docs, "`"+m[1]+"`") {
			t.Errorf("the alert %s has no test, or no entry in the documentation", m[1])
		}
	}
	for _, m := range regexp.MustCompile(`kind[=!~]+"([\w|-]+)"`).FindAllStringSubmatch(string(rules), -1) {
		for kind := range strings.SplitSeq(m[1], "|") {
			if !slices.Contains(health.Kinds(), control.Kind(kind)) {
				t.Errorf("a rule uses the unknown kind %s", kind)
			}
		}
	}
	if !json.Valid(dashboard) {
		t.Error("the dashboard is not valid JSON")
	}
	exported := map[string]bool{}
	for _, fail := range failures {
		for name := range scrapeSeries(t, fail, 10, 10) {
			name, _, _ = strings.Cut(name, "{")
			exported[name] = true
		}
	}
	for _, name := range regexp.MustCompile(`dfs_\w+`).FindAll(slices.Concat(rules, dashboard), -1) {
		if !exported[string(name)] {
			t.Errorf("the rules or the dashboard use the unknown metric %s", name)
		}
	}
}
