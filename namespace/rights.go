package namespace

import (
	"encoding/binary"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

// Rights says what a mount may do with the contents of a file without telling other mounts. They
// resemble the capabilities of CephFS (Weil et al., OSDI 2006). Package lease has the protocol.
//
// A write is ordered once its data shard has applied the write. Without a privilege, a writer waits
// until then, and also until the other mounts have refreshed their caches. For example, an append
// must not return while another kernel has the old size, but an overwrite may.
//
// A use is granted whatever other mounts hold, and recalls their conflicting privileges. A
// privilege is granted only if no other mount has a conflicting use:
//
//	              MayBuffer  MayResize  MayOverwrite
//	UsesFile      conflict
//	CachesSize    conflict   conflict
//	CachesPages   conflict   conflict   conflict
type Rights uint8

// The rights to a file.
const (
	// UsesFile lets a mount read and change the file at its replicas.
	UsesFile Rights = 1 << iota
	// CachesSize lets the mount's kernel keep the size of the file.
	CachesSize
	// CachesPages lets the mount's kernel keep pages of the file.
	CachesPages

	// MayOverwrite lets a change that keeps the size return as soon as it is ordered.
	MayOverwrite
	// MayResize lets any change return as soon as it is ordered.
	MayResize
	// MayBuffer lets a write return before it is ordered.
	MayBuffer

	// usesSome and writesSome appear only in the record of a directory. They say that the mount has
	// rights, or privileges, to single files there. So one record tells whether another mount can
	// get rights to the whole directory. Databases call such marks intention locks.
	usesSome
	writesSome

	// Caches, Uses and Privileges are sets of the rights above.
	Caches     = CachesSize | CachesPages
	Uses       = UsesFile | Caches
	Privileges = MayOverwrite | MayResize | MayBuffer
)

// Excludes returns the privileges that no other mount can have while one mount has r.
func (r Rights) Excludes() Rights {
	switch {
	case r&CachesPages != 0:
		return Privileges
	case r&CachesSize != 0:
		return MayResize | MayBuffer
	case r&(UsesFile|Privileges) != 0:
		return MayBuffer
	}
	return 0
}

// Marks returns what the rights r to a single file add to the record of its directory.
func (r Rights) Marks() Rights {
	switch {
	case r&Privileges != 0:
		return usesSome | writesSome
	case r != 0:
		return usesSome
	}
	return 0
}

// A FileRef names a regular file together with its Inode.Home, which never changes. If Ino is 0, the
// FileRef stands for all files with that home.
type FileRef struct{ Home, Ino ids.Ino }

// Dir returns the FileRef for all files with the same home as f.
func (f FileRef) Dir() FileRef { return FileRef{Home: f.Home} }

// AllFiles stands for every file of the filesystem. It appears only in DrainAll and in its recalls.
var AllFiles = FileRef{}

// A Grant is a set of rights to a file, or to all files of a directory.
type Grant struct {
	File   FileRef
	Rights Rights
}

// A FileRecall asks a mount to give up rights to a file.
//
// A mount that has the file open for reading keeps CachesSize, and brings its kernel's size up to
// date instead. The kernel cannot be kept from using the size: sendfile(2) stops there without
// asking the mount.
//
// A recall without Rights asks only for the rights that the holder is not using; see askForUnused.
// For a recall of AllFiles, see DrainAll.
type FileRecall struct {
	Holder ids.NodeID
	Waiter ids.NodeID
	At     hlc.Timestamp // of the waiter's Share
	Grant
}

// Sharing is what the namespace records about the rights of one mount. The mount reads the record to
// learn of recalls and of their answers.
type Sharing struct {
	Incarnation uint32
	Seq         uint64       // of the mount's latest Share
	Revoked     bool         // the mount has lost all rights, and must continue with Share.Reset
	Recalls     []FileRecall // the recalls that the mount has yet to answer
	Waits       []FileRecall // the unanswered recalls that the mount has made

	grants      uint64        // number of files and directories to which the mount has rights
	buffered    uint64        // number of those grants that include MayBuffer
	drainingAt  hlc.Timestamp // of the latest Share.Draining
	pausedAt    hlc.Timestamp // of the latest Share.Pausing
	chargedTo   hlc.Timestamp // the delays before this time are included in forgivenAt
	forgivenAt  hlc.Timestamp // when the debt of slow answers will be zero; see charge
	bannedUntil hlc.Timestamp
}

// IsDraining reports whether the mount has said, within SilencePatience before now, that it is still
// working on a recall.
func (s *Sharing) IsDraining(r FileRecall, now hlc.Timestamp) bool {
	return s.drainingAt > r.At && now-s.drainingAt < hlc.Timestamp(SilencePatience)
}

// PausedFor reports whether a recall was made before the end of the mount's latest pause, which is
// MaxPause after Share.Pausing.
func (s *Sharing) PausedFor(r FileRecall) bool {
	return s.pausedAt != 0 && r.At-s.pausedAt < hlc.Timestamp(MaxPause)
}

// SharingKey returns the key of a node's or a client's Sharing.
func SharingKey(node ids.NodeID) []byte {
	return binary.BigEndian.AppendUint32([]byte{table.Sharing}, uint32(node))
}

// grantKey returns the key that lists f among the files to which a mount has rights.
func grantKey(node ids.NodeID, f FileRef) []byte { return f.appendKey(SharingKey(node)) }

func sharersKey(f FileRef) []byte { return f.appendKey([]byte{table.Sharers}) }

func (f FileRef) appendKey(key []byte) []byte {
	key = binary.BigEndian.AppendUint64(key, uint64(f.Home))
	return binary.BigEndian.AppendUint64(key, uint64(f.Ino))
}

// keyMount returns the mount in a SharingKey or a grantKey.
func keyMount(key []byte) ids.NodeID { return ids.NodeID(binary.BigEndian.Uint32(key[1:])) }

// keyFile returns the file in a grantKey or a sharersKey.
func keyFile(key []byte) FileRef {
	key = key[len(key)-16:]
	return FileRef{ids.Ino(binary.BigEndian.Uint64(key)), ids.Ino(binary.BigEndian.Uint64(key[8:]))}
}

// GetSharing returns the Sharing of a node or a client, which is zero if it has none. The record is
// unversioned, so r must show the newest state.
func GetSharing(r index.Reader, node ids.NodeID) Sharing {
	v, ok := r.Get(SharingKey(node))
	if !ok {
		return Sharing{}
	}
	d := decoder{codec.NewDecoder(v)}
	s := d.sharing()
	if !d.Done() {
		panicf("T6: malformed sharing %x", v)
	}
	return s
}

func (d *decoder) sharing() Sharing {
	return Sharing{
		Incarnation: d.Uint32(),
		Seq:         d.Uvarint(),
		grants:      d.Uvarint(),
		buffered:    d.Uvarint(),
		drainingAt:  d.timestamp(),
		pausedAt:    d.timestamp(),
		chargedTo:   d.timestamp(),
		forgivenAt:  d.timestamp(),
		bannedUntil: d.timestamp(),
		Revoked:     d.Bool(),
		Recalls:     d.fileRecalls(d.Len()),
		Waits:       d.fileRecalls(d.Len()),
	}
}

func (s *Sharing) encode() []byte {
	b := codec.AppendUvarints(nil, uint64(s.Incarnation), s.Seq, s.grants, s.buffered,
		uint64(s.drainingAt), uint64(s.pausedAt), uint64(s.chargedTo), uint64(s.forgivenAt), uint64(s.bannedUntil))
	b = codec.AppendBool(b, s.Revoked)
	b = appendFileRecalls(b, s.Recalls)
	return appendFileRecalls(b, s.Waits)
}

// A sharer is one mount with its rights to a file or a directory.
type sharer struct {
	node   ids.NodeID
	rights Rights
}

func loadSharers(r index.Reader, f FileRef) []sharer {
	v, ok := r.Get(sharersKey(f))
	if !ok {
		return nil
	}
	d := decoder{codec.NewDecoder(v)}
	all := codec.List(d.Count(d.Len()), func() sharer { return sharer{d.node(), Rights(d.Byte())} })
	if !d.Done() {
		panicf("T6: malformed rights %x to %+v", v, f)
	}
	return all
}

func encodeSharers(all []sharer) []byte {
	b := codec.AppendUvarints(nil, uint64(len(all)))
	for _, s := range all {
		b = append(codec.AppendUvarints(b, uint64(s.node)), byte(s.rights))
	}
	return b
}

// rightsOfOthers returns the union of the rights of all mounts but self.
func rightsOfOthers(all []sharer, self ids.NodeID) (union Rights) {
	for _, s := range all {
		if s.node != self {
			union |= s.rights
		}
	}
	return union
}

// OthersHave reports whether a mount other than self has any of some rights to a file. r must show
// the newest state. Unless several mounts use the directory, OthersHave reads only the directory's
// record, which a client has cached.
func OthersHave(r index.Reader, f FileRef, rights Rights, self ids.NodeID) bool {
	others := rightsOfOthers(loadSharers(r, f.Dir()), self)
	mark := writesSome
	if rights&Uses != 0 {
		mark = usesSome
	}
	if others&rights == 0 && others&mark != 0 {
		others = rightsOfOthers(loadSharers(r, f), self)
	}
	return others&rights != 0
}

// HasOpen reports whether a mount has the right CachesSize to a single file. A mount has that right
// while it has the file open for reading, and briefly afterwards. Rights to the whole directory do
// not count, because they say nothing about which files are open. r must show the newest state.
func HasOpen(r index.Reader, f FileRef, mount ids.NodeID) bool {
	if rightsOfOthers(loadSharers(r, f.Dir()), 0)&usesSome == 0 { // a client has this record cached
		return false
	}
	return slices.ContainsFunc(loadSharers(r, f), func(s sharer) bool {
		return s.node == mount && s.rights&CachesSize != 0
	})
}

// OthersWriteIn reports whether a mount other than self has a privilege to any file with a home. r must
// show the newest state.
func OthersWriteIn(r index.Reader, home ids.Ino, self ids.NodeID) bool {
	return rightsOfOthers(loadSharers(r, FileRef{Home: home}), self)&(Privileges|writesSome) != 0
}

// checkRights verifies that the records of files and of mounts agree.
func (c *checker) checkRights() {
	grants := map[ids.NodeID]uint64{}
	buffered := map[ids.NodeID]uint64{}
	from, to := table.Range(table.Sharers)
	c.r.Scan(from, to, func(k, _ []byte) bool {
		f := keyFile(k)
		for _, s := range loadSharers(c.r, f) {
			grants[s.node]++
			if s.rights&MayBuffer != 0 {
				buffered[s.node]++
			}
			if _, listed := c.r.Get(grantKey(s.node, f)); !listed {
				c.report("T6: mount %d does not list its rights to %+v", s.node, f)
			}
		}
		return true
	})
	from, to = table.Range(table.Sharing)
	c.r.Scan(from, to, func(k, v []byte) bool {
		if len(v) == 0 { // a grantKey
			return true
		}
		node := keyMount(k)
		s := GetSharing(c.r, node)
		if s.grants != grants[node] {
			c.report("T6: mount %d has %d grants, counted %d", node, s.grants, grants[node])
		}
		if s.buffered != buffered[node] {
			c.report("T6: mount %d has %d grants to buffer, counted %d", node, s.buffered, buffered[node])
		}
		for _, r := range slices.Concat(s.Recalls, s.Waits) {
			holder := GetSharing(c.r, r.Holder)
			waiter := GetSharing(c.r, r.Waiter)
			if !slices.Contains(holder.Recalls, r) || !slices.Contains(waiter.Waits, r) {
				c.report("T6: only one side has the recall %+v", r)
			}
		}
		return true
	})
}
