package bench

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"filippo.io/age"
	"github.com/minio/minio-go/v7"
	"golang.org/x/sys/unix"

	"dfs/internal/cli/devcluster"
	"dfs/tests/storetest"
)

const (
	backupBucket = "backups"
	// onlyOnDemand is an interval with which dfs uploads nothing before the command that is timed.
	onlyOnDemand = 24 * time.Hour
	// dataFileMiB is the size of the files that hold Backup.DataMiB.
	dataFileMiB = 128
)

// A backupSite is a cluster and an S3 server, with a target for dfs and a repository of restic.
type backupSite struct {
	Backup
	results *backupResults
	dir     string

	cluster *devcluster.Cluster
	pids    []int // of the nodes
	server  *storetest.Server

	target, recipient string
	identity          string // the file with the private key
}

// onSite calls fn with a new site.
func (b Backup) onSite(ctx context.Context, results *backupResults, fn func(*backupSite) error) (err error) {
	s := &backupSite{Backup: b, results: results}
	if s.dir, err = filepath.Abs(b.Dir); err == nil {
		s.dir, err = os.MkdirTemp(s.dir, "dfs-bench-backup-")
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(s.dir)) }()
	if s.server, err = storetest.Start(ctx, storetest.MinIO, filepath.Join(s.dir, "minio")); err != nil {
		return err
	}
	defer s.server.Close()
	if err := s.prepareTargets(ctx); err != nil {
		return err
	}
	return onDeployed(ctx, b.Binary, s.dir, ScaleNodes, func(c *devcluster.Cluster) error {
		for _, n := range c.Nodes {
			st, err := n.Status(ctx)
			if err != nil {
				return err
			}
			s.pids = append(s.pids, st.PID)
		}
		s.cluster = c
		return fn(s)
	})
}

// prepareTargets makes the bucket and the keys, and puts the access to them in the environment.
func (s *backupSite) prepareTargets(ctx context.Context) error {
	location, err1 := s.server.MakeBucket(ctx, backupBucket, storetest.BucketOptions{})
	key, err2 := age.GenerateX25519Identity()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	s.target, s.recipient, s.identity = location.Target, key.Recipient().String(), filepath.Join(s.dir, "key.txt")
	if s.Directory {
		s.target = filepath.Join(s.dir, "target")
	}
	for _, variable := range append(s.server.Env(), "RESTIC_PASSWORD=bench", "RESTIC_CACHE_DIR="+s.dir+"/cache",
		"RESTIC_REPOSITORY=s3:"+s.server.Endpoint+"/"+backupBucket+"/restic") {
		name, value, _ := strings.Cut(variable, "=")
		if err := os.Setenv(name, value); err != nil {
			return err
		}
	}
	return writeFile(s.identity, []byte(key.String()))
}

// run runs a program that should succeed.
func (s *backupSite) run(ctx context.Context, args ...string) (t timing, err error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Stderr = &stderr
	began := time.Now()
	if t.output, err = cmd.Output(); err != nil {
		return t, fmt.Errorf("%s: %w: %s%.1000s", strings.Join(args, " "), err, &stderr, t.output)
	}
	t.elapsed = time.Since(began)
	return t, nil
}

// control runs a subcommand of dfs backup on the first node of a cluster.
func (s *backupSite) control(ctx context.Context, c *devcluster.Cluster, args ...string) (time.Duration, error) {
	t, err := s.run(ctx, append([]string{s.Binary, "backup", "--data", c.Nodes[0].Config.Data}, args...)...)
	return t.elapsed, err
}

func (s *backupSite) get(ctx context.Context, name, dir string, flags ...string) (timing, error) {
	args := []string{s.Binary, "backup", "get", s.target, name, "--identity", s.identity, "--to", dir}
	return s.run(ctx, append(args, flags...)...)
}

// startBackup returns when the first full backup is complete.
func (s *backupSite) startBackup(ctx context.Context, interval time.Duration) (time.Duration, error) {
	began := time.Now()
	_, err := s.control(ctx, s.cluster, "init", s.target, "--recipient", s.recipient,
		"--interval", fmt.Sprint(interval.Milliseconds(), "ms"))
	if err == nil {
		_, err = s.control(ctx, s.cluster, "sync")
	}
	return time.Since(began), err
}

// resticBackup takes a snapshot, and returns how long restic takes to back it up and how many files it
// reads. The snapshot has the same path each time, so restic finds its last backup and skips the files
// whose size and time have not changed. The time does not include the snapshot, or restic init.
func (s *backupSite) resticBackup(ctx context.Context) (_ time.Duration, read int, err error) {
	snapshot := inMount(s.cluster, "@snapshots", "restic")
	if err = unix.Rmdir(snapshot); err == unix.ENOENT {
		_, err = s.run(ctx, "restic", "init")
	}
	if err == nil {
		err = os.Mkdir(snapshot, 0o755)
	}
	if err != nil {
		return 0, 0, err
	}
	t, err := s.run(ctx, "env", "-C", snapshot, "restic", "backup", "--quiet", "--json", "--ignore-inode", "tree")
	if err != nil {
		return 0, 0, err
	}
	var summary struct {
		New     int `json:"files_new"`
		Changed int `json:"files_changed"`
	}
	output := bytes.TrimSpace(t.output)
	err = json.Unmarshal(output[bytes.LastIndexByte(output, '\n')+1:], &summary)
	return t.elapsed, summary.New + summary.Changed, err
}

func (s *backupSite) resticRestore(ctx context.Context, dir string) error {
	_, err := s.run(ctx, "restic", "restore", "--quiet", "latest", "--target", dir)
	return err
}

// storedMiB returns the size of the objects below a prefix.
func (s *backupSite) storedMiB(ctx context.Context, prefix string) (sum float64, err error) {
	for o := range s.server.Client.ListObjects(ctx, backupBucket, minio.ListObjectsOptions{Prefix: prefix, Recursive: true}) {
		sum, err = sum+float64(o.Size)/mib, errors.Join(err, o.Err)
	}
	return sum, err
}

// fill writes the directory "tree", with a copy of Backup.Tree and the data.
func (s *backupSite) fill(ctx context.Context) error {
	s.Progress(fmt.Sprintf("writing %s and %d MiB", s.Tree, s.DataMiB))
	err := os.Mkdir(inMount(s.cluster, "tree"), 0o755)
	if err == nil {
		_, err = s.run(ctx, "cp", "-a", s.Tree+"/.", inMount(s.cluster, "tree", "source"))
	}
	size := max(min(dataFileMiB, s.DataMiB/2), 1)
	source, data := newDataSource(), make([]byte, size*mib)
	for i := 0; i*size < s.DataMiB && err == nil; i++ {
		p := data[:min(size, s.DataMiB-i*size)*mib]
		source.fill(p, i%2 == 1)
		err = errors.Join(ctx.Err(), writeFile(inMount(s.cluster, "tree", fmt.Sprint("data", i)), p))
	}
	return err
}

// A dataSource makes data in which no long piece occurs twice, so that restic finds no duplicates.
type dataSource struct {
	rng   *rand.ChaCha8
	words [1024]string
}

func newDataSource() *dataSource {
	d := &dataSource{rng: rand.NewChaCha8([32]byte{2})}
	for i := range d.words {
		for range 3 + i%8 {
			d.words[i] += string(rune('a' + d.rng.Uint64()%26))
		}
		d.words[i] += " "
	}
	return d
}

// fill overwrites p with random bytes, or with random words, which compress to about a third.
func (d *dataSource) fill(p []byte, compressible bool) {
	if !compressible {
		_, _ = d.rng.Read(p) // it cannot fail
		return
	}
	for len(p) > 0 {
		p = p[copy(p, d.words[d.rng.Uint64()%uint64(len(d.words))]):]
	}
}

// addResident adds the memory of each node in MiB, and its baseline.
func (s *backupSite) addResident(name string, nodes []float64, baseline string, base []float64) {
	for i := range nodes {
		s.results.add(BackupResult{Name: name, Unit: UnitResident, Value: nodes[i], Baseline: baseline, BaseValue: base[i]})
	}
}
