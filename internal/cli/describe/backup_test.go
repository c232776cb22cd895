package describe

import (
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/retention"
)

func TestBackup(t *testing.T) {
	const t1, t2, t3 = hlc.Timestamp(time.Hour), hlc.Timestamp(2 * time.Hour), hlc.Timestamp(3 * time.Hour)
	times := strings.NewReplacer(Timestamp(t1), "T1", Timestamp(t2), "T2", Timestamp(t3), "T3")
	plain := control.BackupSettings{Target: "/b", Interval: time.Minute, Keep: retention.Forever}
	for name, c := range map[string]struct {
		backup     control.Backup
		line, text string
	}{
		"current": {
			control.Backup{BackupSettings: plain, Latest: t2, Age: 12 * time.Second, Chain: t1, Rounds: 60, Bytes: 2048},
			"/b: 12s behind", `
target    /b
latest    T2, 12s behind
chain     2.0 KiB in 60 rounds since T1
settings  interval 1min, keep forever
`},
		"first, and larger than its estimate": {
			control.Backup{
				BackupSettings: plain, Age: time.Hour, Full: &control.BackupProgress{Began: t1, Copied: 9, Total: 5},
			},
			"/b: nothing to restore yet, a full backup has copied 9 B of about 9 B", `
target       /b
latest       none until the first full backup is complete; set up 1h ago
full backup  copied 9 B of about 9 B since T1
settings     interval 1min, keep forever
`},
		"halted": {
			control.Backup{BackupSettings: plain, Halted: true, FailingSince: t1, Error: "another writer"},
			"/b: nothing to restore yet, halted; see dfs backup status", `
target    /b
latest    none until the first full backup is complete; set up 0s ago
settings  interval 1min, keep forever
halted    another writer
`},
		"in trouble": {
			control.Backup{
				BackupSettings: control.BackupSettings{
					Target: "s3://b/p", Endpoint: "https://s3.example", Recipients: []string{"age1a", "age1b"},
					Interval: 10 * time.Second, Keep: 90 * 24 * time.Hour, Renew: 30 * 24 * time.Hour, Limit: 1 << 20,
				},
				Latest: t3, Age: time.Hour, Chain: t1, Rounds: 1, Bytes: 7, Pending: 3,
				Error: "put:\n\ttimeout", FailingSince: t3, ExpireError: "denied",
				Blocked: []control.BackupAccess{{Node: 2, Error: "no credentials"}},
				Gaps:    []control.BackupGap{{After: t1, Before: t2}},
			},
			"s3://b/p: 1h behind, which is late, failing, not expiring, 1 gap; see dfs backup status", `
target      s3://b/p at https://s3.example
latest      T3, 1h behind, which is late
chain       7 B in 1 round since T1
next round  3 B so far
settings    interval 10s, keep 90d, renew 30d, limit 1.0 MiB/s
recipient   age1a
recipient   age1b
failing     since T3: put: timeout
blocked     node 2 cannot use the target: no credentials
expiry      expired chains cannot be deleted: denied
gap         T1 to T2 has only snapshots, and hourly and daily moments
`},
	} {
		if got := "\n" + times.Replace(Backup(&c.backup)); got != c.text {
			t.Errorf("%s: got%swant%s", name, got, c.text)
		}
		got := Status(&control.Status{Node: 1, Phase: control.Serving, Backup: &c.backup}, false)
		if !strings.Contains(got, "\nbackup  "+c.line+"\n") {
			t.Errorf("%s: dfs status lacks %q:\n%s", name, c.line, got)
		}
	}
}
