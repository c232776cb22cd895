package faults

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
	"dfs/shards/placement"
)

// A shuffler is an archive.Cluster that makes a restore give the data shards to other groups, as small disks would.
type shuffler struct{ *cluster }

func (s shuffler) Survey(context.Context) (placement.Site, error) {
	site := ask(s.cluster, control.SurveyRestore, rpc.None{})
	if len(site.Open) < 2 {
		s.t.Fatalf("only the groups %v take data", site.Open)
	}
	for sub := 1; sub < len(site.Owner); sub++ {
		next := slices.Index(site.Open, site.Owner[sub]) + 1
		site.Owner[sub] = site.Open[next%len(site.Open)]
	}
	return site, nil
}

func (s shuffler) Check(ctx context.Context, shards int) (hlc.Timestamp, error) {
	return control.CheckRestore.Call(ctx, s.Nodes[0].Config.Data, shards)
}

func (s shuffler) Begin(ctx context.Context, owner []ids.Group) (uint64, error) {
	return control.BeginRestore.Call(ctx, s.Nodes[0].Config.Data, owner)
}

func (s shuffler) Import(ctx context.Context, req control.ImportRequest) error {
	_, err := control.Import.Call(ctx, s.Nodes[0].Config.Data, req)
	return err
}

func (s shuffler) Finish(ctx context.Context, req control.FinishRestoreRequest) error {
	_, err := control.FinishRestore.Call(ctx, s.Nodes[0].Config.Data, req)
	return err
}

// FT10: five nodes and a client find the shards that a restore has given to other groups.
func TestRestoreChangesOwners(t *testing.T) {
	const sums = `md5sum f* @snapshots/first/f*`
	key := newBackupKey(t)
	target := filepath.Join(t.TempDir(), "target")
	old := startWithClients(t, 1, 0)
	want := old.inMount(1, `for i in $(seq 64); do seq $i 999 >f$i; done; sync f*
		dfs snapshot create first . >/dev/null 2>&1; echo more >>f1; sync f1; `+sums)
	old.command(1, 0, "backup", "init", target, "--recipient", key.recipient)
	old.command(1, 0, "backup", "sync")
	old.destroy()

	c := startWithClients(t, 5, 1)
	c.awaitLayout("all nodes to hold data", 3, func(holders []ids.NodeID) bool { return len(holders) == 5 })
	identity := must(os.Open(key.file))(t)
	defer identity.Close()
	a := archive.Archive{
		Store: must(store.Open(store.Location{Target: target}))(t), Keys: must(format.ParseIdentities(identity))(t),
	}
	im := must(a.Load(t.Context(), 0))(t)
	defer im.Close()
	must(im.Restore(t.Context(), shuffler{c}))(t)
	for _, n := range upTo(len(c.All())) {
		if got := c.inMount(n, sums); got != want {
			t.Fatalf("FT10: mount %d differs %s", n, firstDifference(got, want))
		}
		want = c.inMount(n, `for f in f*; do echo more >>$f; done; `+sums)
	}
}
