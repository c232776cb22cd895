package backup

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/backup/archive"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// A stage is a target as it was at a cut.
type stage struct {
	*memStore
	cut hlc.Timestamp
}

// stages backs up some rounds, of which one begins a new chain unless renewAt is negative.
func (m *model) stages(count, renewAt int) (all []stage) {
	name := m.fill(2, 100)[0]
	m.startBackup(settings)
	for i := range count {
		m.write(name, 0, m.random(100))
		m.sync(i == renewAt)
		cut := m.sync(false).Latest // with an idle note
		all = append(all, stage{m.store.clone(), cut})
	}
	return all
}

// BA5: a copy gets each directory at another time, and may end within a file.
func TestTornCopy(t *testing.T) {
	for _, renewAt := range []int{-1, 2} {
		t.Run(fmt.Sprint("renew at ", renewAt), func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) {
				stages := m.stages(4, renewAt)
				for range 40 {
					m.checkTornCopy(stages)
				}
			})
		})
	}
}

var atFlag = regexp.MustCompile(`--at (\S+Z)`)

func (m *model) checkTornCopy(stages []stage) {
	s := stages[0].clone()
	var added []string
	for _, dir := range []string{"/data/", "/idle/", "/rounds/", "/rows/"} {
		from := stages[m.rng.IntN(len(stages))]
		for _, name := range from.names(dir) {
			if s.objects[name] == nil {
				added = append(added, name)
				s.objects[name] = from.objects[name]
			}
		}
	}
	if len(added) > 0 && m.rng.IntN(2) == 0 {
		name := added[m.rng.IntN(len(added))]
		s.objects[name] = s.objects[name][:len(s.objects[name])/2]
		delete(s.objects, name+"_copy")
	}
	keyless := &archive.Archive{Store: s}
	chains, err := keyless.Chains(m.Context())
	m.must(err)
	var whole hlc.Timestamp
	for _, c := range chains {
		whole = max(whole, c.Whole)
	}
	m.checkWhole(s, whole)
	if v, err := keyless.Verify(m.Context(), 0, 0); err != nil || v.Whole != whole {
		m.Errorf("the chains are %+v, but Verify says %+v, %v", chains, v, err)
	}

	a := open(s)
	warnings := make(chan error, 100)
	a.Warn = func(err error) { warnings <- err }
	result, err := m.checkExtracted(a, 0)
	if err == nil && len(result.LostFiles) == 0 && result.At >= whole {
		return
	}
	said := hint.Of(err)
	for len(warnings) > 0 {
		said += "\n" + (<-warnings).Error()
	}
	named := atFlag.FindAllStringSubmatch(said, -1)
	if len(named) == 0 {
		m.Errorf("an extraction has named no moment: %+v, %v, %s; the chains are %+v", result, err, said, chains)
	}
	for _, match := range named {
		at, err := time.Parse(time.RFC3339Nano, match[1])
		if err != nil || hlc.FromTime(at) != whole {
			m.Errorf("an extraction says %q, but the chains are %+v", said, chains)
		}
	}
}

// BA2: only the loss of several packs at the end is a reason to refuse a restore.
func TestTornOrOnePackLost(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		stages := m.stages(4, -1)
		for lost, want := range map[[2]int]errs.Kind{{1, 2}: errs.OK, {2, 3}: errs.OK, {1, 3}: errs.Corrupt} {
			before := stages[lost[0]]
			s := m.store.clone()
			for _, name := range stages[lost[1]].names("/data/") {
				if !slices.Contains(before.names("/data/"), name) {
					delete(s.objects, name)
				}
			}
			im, err := open(s).Load(t.Context(), 0)
			m.must(err)
			err = im.CheckNotTorn()
			if errs.KindOf(err) != want || im.At != stages[3].cut || im.LastWhole() != before.cut ||
				err != nil && !strings.Contains(hint.Of(err), "--at "+before.cut.String()) {
				t.Errorf("without the packs %v: at %v, whole until %v: %v", lost, im.At, im.LastWhole(), err)
			}
			m.must(im.Close())
		}
	})
}
