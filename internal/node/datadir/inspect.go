package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"

	"dfs/internal/api/control"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/namespace"
	"dfs/nvm"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/registry"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// Inspection gives offline access to one replica in the data directory of a stopped node, and holds
// the directory's lock. Opening it truncates a torn log tail, as the next start would.
type Inspection struct {
	disks *diskTable
	id    Identity
	dir   Dir // the replica's
	lock  *control.Lock
	vlog  *versionlog.Log
}

// Entry is one record of the log.
type Entry struct {
	LSN         versionlog.LSN `json:"lsn"`
	Kind        string         `json:"kind"`
	Version     string         `json:"version,omitempty"`
	Time        hlc.Timestamp  `json:"time,omitempty"`
	Origin      ids.NodeID     `json:"origin,omitempty"`
	Incarnation uint32         `json:"incarnation,omitempty"`
	Counter     uint64         `json:"counter,omitempty"`
	Client      ids.NodeID     `json:"client,omitempty"` // the node or client that Origin acted for
	Subgroup    string         `json:"subgroup,omitempty"`
	Operation   string         `json:"operation,omitempty"`
	Data        int            `json:"data,omitempty"` // bytes
}

// Inspect opens the root group's replica for inspection. If verify is set, it checks every checksum
// in the log, and reports corruption as errs.Corrupt with file and offset.
func Inspect(data string, verify bool) (*Inspection, error) {
	return InspectGroup(data, group.Root, verify)
}

// InspectGroup is like Inspect for any group. It fails with errs.NotFound if the node has no replica
// of the group.
func InspectGroup(data string, g ids.Group, verify bool) (*Inspection, error) {
	i := &Inspection{dir: Dir{Path: data, Group: g}}
	var err error
	if i.id, err = ReadIdentity(data); err != nil {
		return nil, WithDiskHint(err, data)
	}
	if i.disks, err = readDiskTable(data); err != nil {
		return nil, err
	}
	if g != group.Root {
		disk, has := i.disks.Replicas[g]
		i.dir.Path = i.disks.path(g)
		if !has {
			err := errs.New(errs.NotFound, "node %d has no replica of group %d", i.id.Node, g)
			return nil, hint.Add(err, "it has replicas of the groups %v", append([]ids.Group{0}, i.disks.groups()...))
		} else if !exists(i.dir.Path) {
			err := errs.New(errs.Corrupt, "the replica of group %d is not in %s", g, i.dir.Path)
			return nil, hint.Add(err, "mount the disk at %s", hint.Quote(i.disks.entry(disk).Path))
		}
	}
	if i.lock, err = control.TakeLock(data); err != nil {
		return nil, WithDiskHint(err, data)
	}
	if err := i.openLog(verify); err != nil {
		return nil, errors.Join(err, i.lock.Release())
	}
	return i, nil
}

func (i *Inspection) openLog(verify bool) error {
	d := &i.dir
	if err := resumeInstall(d.Path); err != nil {
		return err
	}
	// Opening a missing log would create an empty one, and hide the loss from the next start.
	if gone, err := d.logMissing(); err != nil || gone {
		return cmp.Or(err, d.LogLostError(i.id.Node))
	}
	dir, err := nvm.OpenOS(d.Segments())
	if err != nil {
		return err
	}
	i.vlog, err = versionlog.Open(versionlog.Config{Dir: dir, VerifyAll: verify})
	return err
}

// Close closes the log and releases the lock.
func (i *Inspection) Close() error { return errors.Join(i.vlog.Close(), i.lock.Release()) }

// Identity returns the node and the cluster that the directory belongs to.
func (i *Inspection) Identity() (node ids.NodeID, cluster string) { return i.id.Node, i.id.Cluster }

// Path returns the directory of the replica.
func (i *Inspection) Path() string { return i.dir.Path }

// Size returns the log's size on disk and its number of segments.
func (i *Inspection) Size() (bytes int64, segments int) { return i.vlog.Size() }

// Entries calls fn for each log record, starting at from. It stops at the first error.
func (i *Inspection) Entries(from versionlog.LSN, fn func(Entry) error) error {
	return i.vlog.Scan(from, func(lsn versionlog.LSN, r record.Record) error {
		h := r.Header()
		e := Entry{LSN: lsn, Kind: kindName(h.Kind), Data: r.DataLen()}
		if h.Kind == record.Op {
			e.Version = h.Version.String()
			e.Time = h.Timestamp
			e.Origin = h.Origin
			e.Incarnation = h.Incarnation
			e.Counter = h.Counter
			e.Subgroup = SubgroupName(h.Subgroup)
			e.Operation = group.Describe(r.Op(), int(h.DataLen), func(op []byte) string {
				return operationText(h.Subgroup, op, int(h.DataLen))
			})
			_, e.Client, _ = group.Unwrap(r.Op())
		}
		return fn(e)
	})
}

func kindName(k record.Kind) string {
	switch k {
	case record.Op:
		return "op"
	case record.View:
		return "view"
	case record.Mark:
		return "mark"
	case record.Copy:
		return "copy"
	}
	return fmt.Sprintf("kind %d", k)
}

// CheckState replays the log into the index, as a start would, and calls report for each
// inconsistency in the subgroups that the replica has in full. It fails with errs.Corrupt if a file of
// the index is damaged, and for the root group also like Disks.CheckGroups.
func (i *Inspection) CheckState(report func(problem string)) error {
	var missing error
	err := i.withIndex(func(x *index.Index) {
		if i.dir.Group == group.Root {
			d := &Dir{Path: i.dir.Path, Identity: i.id}
			missing = d.checkGroups(x, i.disks, func(ids.Disk) bool { return true })
		}
		for sub := range ids.Subgroup(i.id.Shards + 1) {
			switch {
			case !group.StateOf(x, i.dir.Group, sub).Readable():
			case sub == ids.Namespace:
				namespace.Check(x.At(sub, hlc.Latest), report)
			default:
				contents.Check(x.At(sub, hlc.Latest), report)
				streams.Check(x.At(sub, hlc.Latest), report)
			}
		}
	})
	return cmp.Or(err, missing)
}

// withIndex brings the index up to date and passes it to fn.
func (i *Inspection) withIndex(fn func(*index.Index)) error {
	if err := RestoreIndex(i.dir.Path); err != nil { // an empty index would hide the loss
		return err
	}
	kv, err := index.OpenPebble(i.dir.Index(), index.PebbleConfig{
		BeforeFlush: func() error {
			_, err := i.vlog.Sync()
			return err
		},
	})
	if IsIndexCorrupt(err) {
		return withIndexHint(err)
	}
	if err != nil {
		return err
	}
	if _, _, err := kv.Verify(0, math.MaxInt64); err != nil {
		_ = kv.Close() // it can only repeat the damage
		if errors.Is(err, errs.Corrupt) {
			err = withIndexHint(err)
		}
		return err
	}
	x := index.New(kv, index.Config{})
	if err = i.replay(x); err == nil {
		fn(x)
		err = errors.Join(x.Err(), x.Flush())
	}
	return errors.Join(err, x.Close())
}

// withIndexHint says what to do about a damaged file of the index of a stopped node.
func withIndexHint(damage error) error {
	return hint.Add(errs.Wrap(errs.Corrupt, damage, "the index is damaged"),
		"start the node and run dfs scrub: it rebuilds the index from the log or from another replica")
}

// replay runs the engine's recovery without starting the engine.
func (i *Inspection) replay(x *index.Index) error {
	d := &i.dir
	durable, _, err := d.loadView()
	if err != nil {
		return err
	}
	machine := group.NewMachine(fsmachine.Machine{}, d.Group)
	machine.ValidateEntry = registry.Validate
	engine, err := shards.New(shards.Config{
		Machine:   machine,
		Self:      views.Member{Node: i.id.Node},
		Nodes:     peersOf(i.id.Members),
		Shards:    i.id.Shards,
		Log:       i.vlog,
		Index:     x,
		ViewState: durable,
		Physical:  func() hlc.Timestamp { return 0 },
	})
	if err != nil {
		return err
	}
	engine.Close()
	return nil
}

// peersOf converts node IDs to peers without addresses.
func peersOf(nodes []ids.NodeID) []views.Peer {
	var out []views.Peer
	for _, n := range nodes {
		out = append(out, views.Peer{Node: n})
	}
	return out
}

// operationText formats an operation on one line: its name and its nonzero fields.
func operationText(sub ids.Subgroup, b []byte, dataLen int) string {
	if sub != ids.Namespace && streams.IsOp(b) {
		return streams.Describe(b, dataLen)
	}
	var op any
	var err error
	if sub == ids.Namespace {
		op, err = namespace.Decode(b)
	} else {
		op, err = contents.Decode(b)
	}
	if err != nil {
		return fmt.Sprintf("cannot decode: %v", err)
	}
	v := reflect.Indirect(reflect.ValueOf(op))
	var out strings.Builder
	out.WriteString(strings.ToLower(v.Type().Name()))
	for i := range v.NumField() {
		if field := v.Type().Field(i); field.IsExported() && !v.Field(i).IsZero() {
			fmt.Fprintf(&out, " %s=%s", strings.ToLower(field.Name), fieldText(v.Field(i)))
		}
	}
	return out.String()
}

// fieldText formats one field, escaping control characters.
func fieldText(v reflect.Value) string {
	const long = 64
	switch {
	case v.Kind() == reflect.String:
		return strconv.Quote(v.String())
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint8:
		if v.Len() > long {
			return fmt.Sprintf("(%d bytes)", v.Len())
		}
		return strconv.Quote(string(v.Bytes()))
	}
	quoted := strconv.Quote(fmt.Sprintf("%+v", v.Interface()))
	return quoted[1 : len(quoted)-1]
}

// SubgroupName returns the display name of a subgroup.
func SubgroupName(s ids.Subgroup) string {
	if s == ids.Namespace {
		return "namespace"
	}
	return "data " + strconv.Itoa(int(s))
}
