package purge

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// conventions lists how programs name their copies of a file, which NAME stands for. The first match counts.
var conventions = []struct {
	kind    string
	pattern *regexp.Regexp
}{
	{"vim swap file", convention(`[._]?NAME\.sw[g-px]|\.NAME\.s[vw][a-z]`)},
	{"vim undo file", convention(`\.?NAME\.un~`)},
	{"emacs auto-save file", convention(`#NAME#`)},
	{"editor's recovery file", convention(`NAME\.save(\.\d+)?|\.NAME\.(kate-swp|~undo-tree~)`)},
	{"backup", convention(`\.?NAME~+|NAME-|NAME\.~[^~]+~`)},
	{"backup", convention(`NAME[.-](?i:bak|bck|bkp|backup|old|orig)([._-]?\d[\d._-]*)?`)},
	{"left by a patch or package", convention(`NAME\.(rej|rpm(save|new|orig)|pac(save|new)|(dpkg|ucf)-[a-z]+)`)},
	{"database journal", convention(`NAME-(journal|wal)`)},
	{"temporary file", convention(`\.?NAME\.(te?mp([._-]?\w*\d\w*)*|part|partial|crdownload|crswap)`)},
	{"temporary file", convention(`\.?NAME[.-][\w-]+\.te?mp|NAME___jb_(tmp|old|bak)___|\.?te?mp[.-]NAME\d*`)},
	{"temporary file", convention(`\.NAME\.\w{6}|\.NAME\.?\d{6,}`)}, // rsync; Go's os.CreateTemp
}

// abandoned matches further temporary names, such as those of mkstemp(3). Files that people want to keep
// can look the same, like key.new and key.sha256, so it counts only for deleted ones.
var abandoned = convention(`NAME\.(new|lock)|\.?NAME(\.|[._-]?te?mp[._-]?)([[:alnum:]]{6}|\w{8}|\d{4,})`)

// ordinary matches those of the abandoned names that end in a word, like main.config.
var ordinary = convention(`NAME\.[a-z]{6,}`)

// spareBackup matches vim's choice when NAME~ is taken: it replaces the last character of NAME, from z downward.
var spareBackup = regexp.MustCompile(`^(.+)[w-z]~$`)

// convention compiles a pattern for names in which a slash has replaced the name of the original.
func convention(pattern string) *regexp.Regexp {
	return regexp.MustCompile("^(?:" + strings.ReplaceAll(pattern, "NAME", "/") + ")$")
}

// originals is a set of names in one directory. It can be large: each atomic save adds a temporary name.
type originals map[string]bool

// maxPrefix is the longest text that a convention puts before the name of the original.
const maxPrefix = len(".temp-")

// kindOf says what kind of copy of an original a name suggests, or returns "".
func (o originals) kindOf(name string, deleted bool) string {
	if m := spareBackup.FindStringSubmatch(name); m != nil {
		for last := range 256 {
			if o[m[1]+string([]byte{byte(last)})] {
				return "backup"
			}
		}
	}
	for from := range maxPrefix + 1 {
		for to := len(name); to > from; to-- {
			if !o[name[from:to]] {
				continue
			}
			shape := name[:from] + "/" + name[to:]
			for _, c := range conventions {
				if c.pattern.MatchString(shape) {
					return c.kind
				}
			}
			if deleted && abandoned.MatchString(shape) && !ordinary.MatchString(shape) {
				return "temporary file"
			}
		}
	}
	return ""
}

// flattened matches the name of a copy in an editor's own directory. It is the absolute path of the original,
// with each slash replaced by % in vim and by ! in emacs.
var flattened = regexp.MustCompile(`^(?:(%.*?)(?:\.s[vw][a-z]|~)?|(!.*?)(?:\.~\d+~|~)|#(!.*)#)$`)

// isFlattened reports whether a flattened name stands for a file at or below a path from the root.
// The mount point is unknown, so the longest end of the name counts that has ever been a path.
func (p *plan) isFlattened(purged, name string) bool {
	flat := cmp.Or(flattened.FindStringSubmatch(name)[1:]...)
	names := strings.Split(flat[1:], flat[:1])
	want := strings.Split(purged, "/")
	for i := 1; i < len(names); i++ { // i names belong to the mount point
		if p.existed(names[i:]) {
			return slices.Equal(names[i:min(i+len(want), len(names))], want)
		}
	}
	return false
}

// existed reports whether a path from the root has ever led to anything.
func (p *plan) existed(names []string) (found bool) {
	if slices.Contains(names, "") {
		return false
	}
	dirs := map[ids.Ino]hlc.Timestamp{ids.RootIno: hlc.Latest}
	last := len(names) - 1
	for _, name := range names[:last] {
		dirs = p.descend(dirs, name, false)
	}
	for dir := range dirs {
		namespace.Entries(p.x, dir, names[last], func(namespace.Entry, namespace.Type) { found = true })
	}
	return found
}

// A suspect is an entry whose name suggests a copy.
type suspect struct {
	namespace.Entry
	typ  namespace.Type
	kind string
}

// siblings returns the likely copies of the plan's files. purged is the path of the plan.
func (p *plan) siblings(purged string) []mountcall.Sibling {
	now := p.names()
	dirs := map[ids.Ino]namespace.Entry{}
	found := map[string]mountcall.Sibling{}
	for _, s := range p.suspects(purged) {
		if s.typ == namespace.Regular && !retain.RulesOf(now).Purged(s.Ino, s.Until-1) && !p.erases(s.Entry) {
			name := p.pathOf(s.Entry, dirs)
			found[name] = mountcall.Sibling{Path: name, Kind: s.kind}
		}
	}
	// A sibling is purged by its path, which may also have led to other things.
	for name, s := range found {
		own := newPlan(p.x, name)
		own.followPath()
		s.Exists = own.current() > 0
		found[name] = s
	}
	byPath := func(a, b mountcall.Sibling) int { return cmp.Compare(a.Path, b.Path) }
	return slices.SortedFunc(maps.Values(found), byPath)
}

// suspects returns the present and past entries that are named after any name of the plan's files.
func (p *plan) suspects(purged string) (all []suspect) {
	for dir, names := range p.namesByDir() {
		all = append(all, p.suspectsIn(dir, names)...)
	}
	var far []suspect
	namespace.EntriesNamed(p.x, flattened.MatchString, func(e namespace.Entry, t namespace.Type) {
		far = append(far, suspect{e, t, "editor's copy"})
	})
	return append(all, slices.DeleteFunc(far, func(s suspect) bool { return !p.isFlattened(purged, s.Name) })...)
}

// suspectsIn returns the entries of a directory that are named after the originals, or in turn after such an
// entry, as is the swap file of a backup. It adds their names to the originals.
func (p *plan) suspectsIn(dir ids.Ino, names originals) (all []suspect) {
	for known := 0; known < len(names); {
		known = len(names)
		all = nil
		exists := map[string]bool{}
		namespace.Entries(p.x, dir, "", func(e namespace.Entry, t namespace.Type) {
			if e.Until == hlc.Latest { // these come first
				exists[e.Name] = true
			}
			if kind := names.kindOf(e.Name, !exists[e.Name]); kind != "" {
				all = append(all, suspect{e, t, kind})
				names[e.Name] = true
			}
		})
	}
	return all
}

// namesByDir returns the names that the plan's files have had, except within a tree that is purged
// as a whole.
func (p *plan) namesByDir() map[ids.Ino]originals {
	names := map[ids.Ino]originals{}
	for ino := range p.files {
		namespace.EntriesOf(p.x, ino, func(e namespace.Entry) {
			if p.walked[e.Dir] != 0 {
				return
			}
			if names[e.Dir] == nil {
				names[e.Dir] = originals{}
			}
			names[e.Dir][e.Name] = true
		})
	}
	return names
}

// erases reports whether the plan leaves nothing readable under an entry.
func (p *plan) erases(e namespace.Entry) bool {
	left, planned := p.files[e.Ino]
	if !planned || e.Until == hlc.Latest {
		return p.insideUntil(e) == hlc.Latest
	}
	inode, _ := namespace.Stat(p.names(), e.Ino)
	return e.Until <= left || inode.Nlink == 0
}
