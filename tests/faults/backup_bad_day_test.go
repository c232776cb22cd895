package faults

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"dfs/internal/backup/store"
	"dfs/tests/s3proxy"
	"dfs/tests/storetest"
	"dfs/tests/testenv"
)

var (
	badDays  = flag.Int("bad-days", 1, "number of backups that TestBackupOnBadDay writes and reads")
	s3Server = flag.String("s3-server", string(storetest.MinIO), "the S3 server of TestBackupOnBadDay: minio or weed")
)

// A real S3 server throttles, fails, delays and cuts its replies, has stale listings, may lack conditional writes,
// and archives objects. It loses nothing. So the upload and each reader must succeed with the right result, or name
// the objects to thaw, and must never report damage (BS8, BA1, BA6, BA7).
func TestBackupOnBadDay(t *testing.T) {
	server, _ := storetest.New(t, storetest.Program(*s3Server), storetest.BucketOptions{})
	key := newBackupKey(t)
	for seed := range testenv.Seeds(t, testenv.Rand(t).Uint64()>>1, *badDays) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			bucket := fmt.Sprint("day-", seed)
			l := must(server.MakeBucket(t.Context(), bucket, storetest.BucketOptions{Versions: rng.IntN(2) == 0}))(t)
			d := &badDay{t: t, rng: rng, server: server, bucket: bucket, location: l, key: key, want: t.TempDir()}
			d.proxy = s3proxy.Start(server.Endpoint, seed)
			t.Cleanup(d.proxy.Close)
			t.Setenv("AWS_ENDPOINT_URL_S3", d.proxy.Endpoint)
			d.faults = s3proxy.Faults{
				Conditions: s3proxy.Conditions(rng.IntN(3)), Class: d.class, HideClass: rng.IntN(2) == 0,
				RetryAfter: 0.02, StallFor: 50 * time.Millisecond,
			}
			d.upload()
			d.read()
			counts := d.proxy.TakeCounts()
			t.Logf("%+v", counts)
			if counts.Faults == 0 {
				t.Error("no request has met a fault")
			}
		})
	}
}

type badDay struct {
	t        *testing.T
	rng      *rand.Rand
	server   *storetest.Server
	proxy    *s3proxy.Proxy
	faults   s3proxy.Faults
	bucket   string
	location store.Location
	key      backupKey
	want     string   // a directory with the files that the backup must have
	classes  sync.Map // s3proxy.Class by key
}

func (d *badDay) class(key string) s3proxy.Class {
	stored, _ := d.classes.Load(key)
	class, _ := stored.(s3proxy.Class)
	return class
}

// changeWeather draws new rates. At most one request in five fails, so that no request runs out of patience.
func (d *badDay) changeWeather() {
	f := &d.faults
	for _, rate := range []*float64{&f.Throttle, &f.Fail, &f.Reset, &f.Lose, &f.Cut, &f.Stall} {
		*rate = 0.04 * d.rng.Float64()
	}
	f.Stale = d.rng.Float64()
	f.Recent = 1 + d.rng.IntN(12)
	d.proxy.Set(*f)
}

// archive archives the objects that exist now, and whose keys contain a text.
func (d *badDay) archive(containing string) {
	for o := range d.server.Client.ListObjectsIter(d.t.Context(), d.bucket, minio.ListObjectsOptions{Recursive: true}) {
		if o.Err != nil {
			d.t.Fatal(o.Err)
		}
		if strings.Contains(o.Key, containing) {
			d.classes.Store(o.Key, s3proxy.Archived)
		}
	}
}

// upload backs up some rounds, in one chain or two, while a lifecycle rule archives the earlier objects.
func (d *badDay) upload() {
	c := startWithClients(d.t, 1, 0)
	d.changeWeather()
	c.command(1, 0, "backup", "init", d.location.Target, "--recipient", d.key.recipient, "--interval", "200ms",
		"--check", []string{"0", "1s"}[d.rng.IntN(2)])
	for round, event := range d.rng.Perm(6) {
		for i := range 3 {
			data := make([]byte, d.rng.IntN(1<<(8+d.rng.IntN(15))))
			rand.NewChaCha8([32]byte{byte(round), byte(i)}).Read(data)
			name := fmt.Sprint("file", d.rng.IntN(10))
			for _, dir := range []string{d.want, c.path(1)} {
				if err := os.WriteFile(filepath.Join(dir, name), data, 0o644); err != nil {
					d.t.Fatal(err)
				}
			}
		}
		c.inMount(1, "sync file*")
		d.disturb(c, event)
		c.command(1, 0, "backup", "sync", fmt.Sprint("--full=", round == 3 && d.rng.IntN(2) == 0))
		if d.rng.IntN(3) == 0 {
			d.archive("")
		}
		d.changeWeather()
	}
	if b := c.backup(); b.Damaged || b.Halted || b.Full != nil || len(b.Blocked) > 0 || b.Checked.Stuck {
		d.t.Errorf("the status is %+v", b)
	}
	c.stop(1)
}

// disturb lets one of the other mechanisms of the cluster act while the uploads meet faults. Larger events do nothing.
func (d *badDay) disturb(c *cluster, event int) {
	switch event {
	case 0:
		c.inMount(1, "dfs snapshot create kept .")
	case 1: // a part of the file may have been uploaded
		c.inMount(1, "head -c 4M /dev/urandom >secret; sync secret; sleep 0.2; rm secret; dfs purge secret --yes")
	case 2: // the backup must have just those calls that the node has kept
		c.inMount(1, "for i in 1 2 3 4 5 6 7 8; do head -c 300K /dev/urandom >unsynced$i; done")
		c.kill(1)
		c.restart(1)
		c.inMount(1, `find . -name 'unsynced*' -exec cp {} "$1" \;`, d.want)
	}
}

var (
	archivedLine = regexp.MustCompile(`(?m)^dfs: archived: s3://[^/]+/(.+)$`)
	falseAlarm   = regexp.MustCompile(`damaged|missing|lost|move it`)
)

// thaw thaws the objects that a reader has listed, and reports whether there were any.
func (d *badDay) thaw(output string) bool {
	listed := archivedLine.FindAllStringSubmatch(output, -1)
	for _, match := range listed {
		if d.class(match[1]) == s3proxy.Standard {
			d.t.Errorf("%s is not archived", match[1])
		}
		d.classes.Store(match[1], s3proxy.Thawed)
	}
	return len(listed) > 0
}

// run runs a script with a reader, which must succeed after at most one thaw. It may also fail if a stale listing
// has no chain at all, because no reader can know better. The script can use the command dfs, and has the target in
// $1, the key in $2, the expected files in $3 and a new directory in $4.
func (d *badDay) run(script string) {
	d.t.Helper()
	thawed := false
	for range 100 {
		out, err := tryShell(`dfs() { "$0" "$@"; }; `+script, binary, d.location.Target, d.key.file, d.want, d.t.TempDir())
		if err != nil {
			out = err.Error()
		}
		switch {
		case falseAlarm.MatchString(out):
			d.t.Fatalf("a false report: %s", out)
		case err == nil:
			return
		case strings.Contains(out, "lists no chain"):
			d.changeWeather()
		case !thawed && d.thaw(out):
			thawed = true
		default:
			d.t.Fatal(err)
		}
	}
	d.t.Fatalf("%s never finds a chain", script)
}

func (d *badDay) read() {
	c := startWithClients(d.t, 1, 0)
	for _, script := range []string{
		`dfs backup verify "$1" --identity "$2"`,
		`dfs backup get "$1" / --identity "$2" --to "$4"; diff -r "$3" "$4"`,
		// The mount lists what to thaw for each file that a program tries to read.
		`mkdir "$4/m"; "$0" backup mount "$1" "$4/m" --identity "$2" 2>"$4/log" & pid=$!
		 trap 'kill $pid 2>/dev/null || true; wait; cat "$4/log"' EXIT
		 until grep -q " is mounted" "$4/log"; do kill -0 $pid; sleep 0.05; done
		 cat "$4"/m/* >/dev/null
		 diff -r "$3" "$4/m"`,
		fmt.Sprintf(`dfs backup restore "$1" --identity "$2" --data %q; diff -r "$3" %q`, c.Nodes[0].Config.Data, c.path(1)),
	} {
		d.changeWeather()
		if kind := d.rng.IntN(4); kind < 2 {
			d.archive([]string{"", "/data/"}[kind])
		}
		d.run(script)
	}
}
