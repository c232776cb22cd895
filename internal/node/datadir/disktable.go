package datadir

import (
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
)

// disksName is the file with the diskTable. A node that has only ever used its data directory has none.
const disksName = "disks"

// A diskTable lists the disks of a node, and says which has its replica of each group. It alone decides
// that: a disk that was away may return with a copy that has forgotten later promises. A table is not
// modified once it is shared.
type diskTable struct {
	Disks []DiskEntry `json:"disks"` // by ascending number, from 0
	Last  ids.Disk    `json:"last"`  // the highest number ever used

	// Replicas has the disk of each replica. On file it omits disk 0, whose directory lists the rest.
	Replicas map[ids.Group]ids.Disk `json:"replicas,omitempty"`
	// Replacing has the disk of the original, for each replica that is still being rebuilt elsewhere.
	Replacing map[ids.Group]ids.Disk `json:"replacing,omitempty"`
	// Durable has, for replicas on further disks, a version that their log has had durably.
	Durable map[ids.Group]ids.Version `json:"durable,omitempty"`
	// GivenUp has the roots of the disks that have been abandoned.
	GivenUp []string `json:"given_up,omitempty"`

	former *Label // Reassembly.Former, while disks are being added
}

// A DiskEntry is one of the disks of a node.
type DiskEntry struct {
	Number ids.Disk `json:"number"`
	Path   string   `json:"path,omitempty"` // as the operator has named it; on file, none for disk 0

	// Root names the directory in Path that has all files of the node. It is unique, and only AddDisk
	// creates it. So if the disk is not mounted, or another one is, every access fails by itself.
	Root string `json:"root,omitempty"`

	Removing  bool `json:"removing,omitempty"`  // it takes no replicas; disk 0 can stay in this state
	Abandoned bool `json:"abandoned,omitempty"` // Removing, and its replicas count as lost

	// Unsorted says that the disk did not work at the end of a reassembly; see Disks.sortCopies.
	Unsorted bool `json:"unsorted,omitempty"`
}

// root returns the directory that has the directory groupsName.
func (e DiskEntry) root() string { return filepath.Join(e.Path, e.Root) }

// readDiskTable returns the table of a data directory, with the replicas on disk 0.
func readDiskTable(data string) (*diskTable, error) {
	path := filepath.Join(data, disksName)
	file, err := os.ReadFile(path)
	t := &diskTable{Disks: []DiskEntry{{}}}
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return nil, errs.Wrap(errs.IO, err, "read the list of disks")
	default:
		t = decodeDiskTable(file)
		if t == nil {
			return nil, hint.Add(errs.New(errs.Invalid, "the list of disks in %s is damaged", path),
				"remove that file, and run dfs disk add for each disk before you start the node")
		}
	}
	t = t.clone()
	t.Disks[0].Path = data
	local, err := listGroups(data)
	for _, g := range local {
		if _, elsewhere := t.Replicas[g]; !elsewhere {
			t.Replicas[g] = 0
		}
	}
	return t, err
}

// decodeDiskTable returns nil if the file is damaged.
func decodeDiskTable(file []byte) *diskTable {
	t := new(diskTable)
	text, ok := smallfile.CheckedText(file)
	if !ok || json.Unmarshal(text, t) != nil || len(t.Disks) == 0 || t.Disks[0].Number != 0 {
		return nil
	}
	for _, number := range t.Replicas {
		if t.entry(number) == nil {
			return nil
		}
	}
	return t
}

// stored returns what the file has of t.
func (t *diskTable) stored() *diskTable {
	t = t.clone()
	t.Disks[0].Path = "" // the data directory may be moved
	maps.DeleteFunc(t.Replicas, func(_ ids.Group, number ids.Disk) bool { return number == 0 })
	return t
}

// save durably writes t into a data directory. kept may be nil.
func (t *diskTable) save(data string, kept *keptFiles) error {
	path := filepath.Join(data, disksName)
	text, err := smallfile.CheckedJSON(path, t.stored())
	if err != nil {
		return err
	}
	return kept.replace(path, text)
}

// clone returns a copy that can be modified.
func (t *diskTable) clone() *diskTable {
	c := &diskTable{
		Disks: slices.Clone(t.Disks), Last: t.Last, GivenUp: slices.Clone(t.GivenUp),
		Replicas: map[ids.Group]ids.Disk{}, Replacing: map[ids.Group]ids.Disk{}, Durable: map[ids.Group]ids.Version{},
	}
	maps.Copy(c.Durable, t.Durable)
	maps.Copy(c.Replicas, t.Replicas)
	maps.Copy(c.Replacing, t.Replacing)
	return c
}

// entry returns a disk by its number, or nil.
func (t *diskTable) entry(number ids.Disk) *DiskEntry {
	if i := slices.IndexFunc(t.Disks, func(e DiskEntry) bool { return e.Number == number }); i >= 0 {
		return &t.Disks[i]
	}
	return nil
}

// groups returns the groups that have a replica on the node, in ascending order.
func (t *diskTable) groups() []ids.Group { return slices.Sorted(maps.Keys(t.Replicas)) }

// groupsOn returns those of groups that have it on one disk.
func (t *diskTable) groupsOn(number ids.Disk) []ids.Group {
	return slices.DeleteFunc(t.groups(), func(g ids.Group) bool { return t.Replicas[g] != number })
}

// path returns the directory of a replica, which need not exist.
func (t *diskTable) path(g ids.Group) string { return groupPath(t.entry(t.Replicas[g]).root(), g) }
