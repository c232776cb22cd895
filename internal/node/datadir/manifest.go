package datadir

import (
	"bytes"
	"cmp"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"

	"dfs/internal/host/smallfile"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/arbiter"
	"dfs/shards/placement"
)

// manifestName is the file with the Manifest, in the root of each further disk.
const manifestName = "manifest"

// A Manifest describes the cluster to which a disk belongs, for the day on which all data directories are lost
// (package reassembly). It follows the registry within seconds. Like the label, it holds no secret: no key, no
// token and no credentials of a backup.
type Manifest struct {
	Owner       Label             `json:"owner"`
	Format      dataformat.Format `json:"format"` // see Dir.Promised
	Shards      int               `json:"shards"`
	Replicas    int               `json:"replicas"` // as in Identity
	Insecure    bool              `json:"insecure,omitempty"`
	Incarnation uint32            `json:"incarnation"`

	Disks   []DiskEntry `json:"disks"`              // the further disks of the node
	GivenUp []string    `json:"given_up,omitempty"` // the roots of those that it has abandoned

	Time       hlc.Timestamp                `json:"time"` // of the last operation of the root group
	Nodes      []ids.NodeID                 `json:"nodes"`
	Layout     placement.Layout             `json:"layout"`
	Groups     map[ids.Group]arbiter.Record `json:"groups"`
	Clients    []ids.NodeID                 `json:"clients,omitempty"` // those that may hold locks
	LastClient ids.NodeID                   `json:"last_client,omitempty"`
}

// SetManifest completes m with what the data directory knows, and has it written to all further disks soon. It
// does not wait, because a disk may hang.
func (s *Disks) SetManifest(m Manifest) {
	id := s.dir.Identity
	t := s.table.Load()
	m.Owner = id.label()
	m.Format = s.dir.Promised()
	m.Shards = id.Shards
	m.Replicas = id.Replicas
	m.Insecure = id.Insecure
	m.Incarnation = s.dir.Incarnation
	m.Disks = t.Disks[1:]
	m.GivenUp = t.GivenUp
	text, _ := json.Marshal(m) // cannot fail for this type
	text = smallfile.WithChecksum(append(text, '\n'))
	if old := s.manifest.Swap(&text); old != nil && bytes.Equal(*old, text) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for number, d := range s.disks {
		if number != 0 {
			tasks.Poke(d.suspect)
		}
	}
}

// saveManifest is part of the probe of a disk. It also renews the label, which names an earlier cluster after
// a reassembly.
func (d *Disk) saveManifest() error {
	text := d.set.manifest.Load()
	if text == nil {
		return nil
	}
	label, _ := json.Marshal(d.set.dir.Identity.label()) // cannot fail for this type
	if err := replaceIfChanged(filepath.Join(d.dir, manifestName), *text); err != nil {
		return err
	}
	return replaceIfChanged(filepath.Join(d.dir, labelName), append(label, '\n'))
}

func replaceIfChanged(path string, text []byte) error {
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, text) {
		return nil
	}
	return smallfile.Replace(path, text)
}

// decodeManifest returns nil if the file is damaged.
func decodeManifest(file []byte) *Manifest {
	m := new(Manifest)
	if text, ok := smallfile.CheckedText(file); !ok || json.Unmarshal(text, m) != nil {
		return nil
	}
	return m
}

// readManifest returns the manifest in the root of a disk, or nil if there is no intact one.
func readManifest(root string) *Manifest {
	file, _ := os.ReadFile(filepath.Join(root, manifestName))
	return decodeManifest(file)
}

// newer returns the later of two manifests, either of which may be nil.
func newer(a, b *Manifest) *Manifest {
	if a == nil || b != nil && cmp.Or(cmp.Compare(b.Time, a.Time), cmp.Compare(b.Incarnation, a.Incarnation)) > 0 {
		return b
	}
	return a
}

// FormerDisks is what FindManifest has found on some disks.
type FormerDisks struct {
	*Manifest                         // the latest; nil if the disks have none
	Replicated map[string][]ids.Group // the groups that have a directory on each disk, by its path
	Missing    []string               // the former paths of the node's other disks
}

// FindManifest looks at disks that a node has used, without changing them. It fails with errs.Invalid if they belong
// to different nodes, with errs.NotSupported if they have another data format, and with errs.Busy if the node runs.
func FindManifest(disks []NewDiskRequest) (FormerDisks, error) {
	f := FormerDisks{Replicated: map[string][]ids.Group{}}
	roots := map[string]bool{}
	for _, disk := range disks {
		entries, _ := os.ReadDir(disk.Path) // examine reports the error
		for _, e := range entries {
			root := filepath.Join(disk.Path, e.Name())
			if !strings.HasPrefix(e.Name(), rootPrefix) {
				continue
			}
			if err := checkIdle(root); err != nil {
				return f, err
			}
			roots[e.Name()] = true
			f.Replicated[disk.Path], _ = listGroups(root)
			m := readManifest(root)
			switch {
			case m == nil:
			case !dataformat.Supported().Contains(m.Format):
				return f, dataformat.Self().CheckOpens(disk.Path, m.Format)
			case f.Manifest != nil && m.Owner != f.Owner:
				err := errs.New(errs.Invalid, "%s is not a disk of the same node as the others: it belongs to %v, not to %v",
					disk.Path, m.Owner, f.Owner)
				return f, hint.Add(err, "nothing was changed; name the disks of one node at a time")
			}
			f.Manifest = newer(f.Manifest, m)
		}
	}
	if f.Manifest != nil {
		for _, e := range f.Disks {
			if !roots[e.Root] && !e.Abandoned {
				f.Missing = append(f.Missing, e.Path)
			}
		}
	}
	return f, nil
}

// checkIdle fails with errs.Busy if a replica is running on the disk with a root. To open its log a second time would
// cut off the record that is being written. The calling process must have no replica open there: see index.IsOpen.
func checkIdle(root string) error {
	groups, _ := listGroups(root) // nothing can open the replicas of an unreadable disk
	for _, g := range groups {
		if index.IsOpen(filepath.Join(groupPath(root, g), indexName)) {
			err := errs.New(errs.Busy, "%s is in use by a running node", filepath.Dir(root))
			return hint.Add(err, "the disk is unchanged; see dfs status, and stop that node if you mean to replace it")
		}
	}
	return nil
}

// recoverHint says what can be done with the disk of a node that has lost its data directory.
func recoverHint(err error, owner Label, disk string) error {
	return hint.Add(err, "the disk is unchanged, and may have the last copy of its files. "+
		"If other nodes of its cluster still have their data directories, run dfs node replace %d on one of them, and "+
		"dfs join with that token and this disk. If no node has, rebuild the cluster from its disks: "+
		"dfs node recover --data DIR --listen HOST:PORT --disk %s", owner.Node, hint.Quote(disk))
}
