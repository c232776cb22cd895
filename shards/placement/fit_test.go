package placement

import (
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/leaf/ids"
)

// ringSite has a group for each disk, with replicas on that disk and the following ones. Group 1 owns everything.
func ringSite(shards, replicas int, rooms ...int64) Site {
	s := Site{Owner: slices.Repeat([]ids.Group{1}, shards+1)}
	for i, room := range rooms {
		d := SiteDisk{ID: DiskID{Node: ids.NodeID(i + 1)}, Room: room}
		for j := range replicas {
			d.Groups = append(d.Groups, ids.Group((i+j)%len(rooms)+1))
		}
		s.Open = append(s.Open, ids.Group(i+1))
		s.Disks = append(s.Disks, d)
	}
	return s
}

func unshared(sizes ...int64) (loads []Load) {
	for i, size := range sizes {
		loads = append(loads, Load{[]ids.Subgroup{ids.Subgroup(i + 1)}, size})
	}
	return loads
}

func storedOn(d SiteDisk, owner []ids.Group, loads []Load) (bytes int64) {
	for _, g := range d.Groups {
		for _, load := range loads {
			if slices.ContainsFunc(load.Subs, func(sub ids.Subgroup) bool { return owner[sub] == g }) {
				bytes += load.Bytes
			}
		}
	}
	return bytes
}

func checkFit(t *testing.T, s Site, loads []Load, want bool) {
	t.Helper()
	a := s.Fit(loads)
	overflows := slices.ContainsFunc(s.Disks, func(d SiteDisk) bool { return storedOn(d, a.Owner, loads) > d.Room })
	if a.Fits() != want || overflows == want || a.Owner[0] != s.Owner[0] || slices.Contains(a.Owner, 0) {
		t.Errorf("got %+v, which overflows: %v; want it to fit: %v", a, overflows, want)
	}
}

// PL7 for a restore.
func TestFit(t *testing.T) {
	image := Load{[]ids.Subgroup{1, 2, 3, 4}, 60}
	names := Load{[]ids.Subgroup{ids.Namespace}, 60}
	for name, c := range map[string]struct {
		site  Site
		loads []Load
		fits  bool
	}{
		"unequal disks":             {ringSite(4, 1, 10, 30), unshared(10, 10, 10, 10), true},
		"a full disk":               {ringSite(4, 1, 0, 30), unshared(10, 10), true},
		"too much":                  {ringSite(4, 1, 19, 20), unshared(10, 10, 10, 10), false},
		"a shard exceeds each disk": {ringSite(4, 1, 20, 20), unshared(21), false},
		"few large shards":          {ringSite(5, 1, 6, 6), unshared(3, 3, 2, 2, 2), true},
		"groups share disks":        {ringSite(4, 2, 30, 30), unshared(20, 20), false},
		"copies must stay together": {ringSite(4, 2, 64, 64, 64), append(unshared(1, 1, 1, 1), image), true},
		"copies must part":          {ringSite(4, 1, 100, 100), append(unshared(20, 20, 20, 20), image), true},
		"the namespace takes room":  {ringSite(4, 1, 60, 40), append(unshared(20, 20), names), true},
	} {
		t.Run(name, func(t *testing.T) { checkFit(t, c.site, c.loads, c.fits) })
	}
}

// Five unequal disks have a twentieth more room than some assignment needs.
func TestFitFindsTightAssignments(t *testing.T) {
	for seed := range uint64(30) {
		rng := rand.New(rand.NewPCG(seed, 0))
		s := ringSite(128, 1+int(seed%3), 0, 0, 0, 0, 0)
		owner := []ids.Group{1}
		var sizes []int64
		for range 128 {
			owner = append(owner, ids.Group(1+rng.IntN(1+rng.IntN(5))))
			sizes = append(sizes, int64(rng.ExpFloat64()*1e6))
		}
		for i, d := range s.Disks {
			s.Disks[i].Room = storedOn(d, owner, unshared(sizes...)) * 21 / 20
		}
		checkFit(t, s, unshared(sizes...), true)
	}
}

func TestFitKeepsTheNumbersOfShards(t *testing.T) {
	s := ringSite(4, 1, 100, 100)
	s.Owner = []ids.Group{1, 1, 1, 2, 2}
	for size, want := range map[int64][]ids.Group{1: s.Owner, 40: {1, 1, 2, 1, 2}} {
		if got := s.Fit(unshared(size, size)).Owner; !slices.Equal(got, want) {
			t.Errorf("shards of %d bytes get the owners %v, want %v", size, got, want)
		}
	}
}
