package sst

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// allColumns maps every column to its name. It panics if two columns overlap.
func allColumns(l Layout) (names map[Column]string) {
	names = map[Column]string{}
	add := func(c Column, format string, args ...any) {
		name := fmt.Sprintf(format, args...)
		if old, ok := names[c]; ok {
			panic(name + " overlaps " + old)
		}
		names[c] = name
	}
	add(l.Tail(), "tail")
	add(l.Sent(), "sent")
	for m := range l.Members {
		add(l.Received(ids.Rank(m)), "received %d", m)
		add(l.Forwarded(ids.Rank(m)), "forwarded %d", m)
	}
	add(l.Delivered(), "delivered")
	add(l.Persisted(), "persisted")
	add(l.Frontier(), "frontier")
	add(l.WantPersisted(), "wantPersisted")
	add(l.WantFrontier(), "wantFrontier")
	add(l.WantDelivered(), "wantDelivered")
	for m := range l.Members {
		add(l.Echo(ids.Rank(m)), "echo %d", m)
	}
	add(l.DiskFull(), "diskFull")
	add(l.CatchUpBytes(), "catchUpBytes")
	add(l.Wedged(), "wedged")
	add(l.WantEcho(), "wantEcho")
	add(l.Heartbeat(), "heartbeat")
	return names
}

// Columns do not overlap, rows fill whole cache lines, and guarded words are below their guards
// (S3).
func TestLayout(t *testing.T) {
	for _, l := range []Layout{{1}, {3}, {7}, {64}, {65}, {200}} {
		names := allColumns(l)
		if l.RowWords()%8 != 0 || l.RowWords() < len(names) || l.RowWords() >= len(names)+8 {
			t.Errorf("%+v: rows of %d words for %d columns", l, l.RowWords(), len(names))
		}
		last := l.Heartbeat()
		for c, name := range names {
			if c > last {
				t.Errorf("%+v: S3: %s is above heartbeat", l, name)
			}
		}
		guards := []struct {
			guarded, guard Column
			what           string
		}{
			{l.Tail(), l.Sent(), "tail, sent"},
			{l.Sent(), l.Received(0), "sent, received"},
			{l.Sent(), l.Frontier(), "sent, frontier"},
			{l.Delivered(), l.Persisted(), "delivered, persisted"},
			{l.Received(ids.Rank(l.Members - 1)), l.Wedged(), "received, wedged"},
			{l.Forwarded(ids.Rank(l.Members - 1)), l.Wedged(), "forwarded, wedged"},
			{l.Frontier(), l.Wedged(), "frontier, wedged"},
			{l.Echo(ids.Rank(l.Members - 1)), l.Wedged(), "echo, wedged"},
		}
		for _, x := range guards {
			if x.guarded >= x.guard {
				t.Errorf("%+v: S3: %s in the wrong order", l, x.what)
			}
		}
	}
}

// S3: while another goroutine stores rows in ascending order, the lower of two words in a snapshot
// is always at least as fresh as the higher.
func TestSnapshotDuringPush(t *testing.T) {
	l := Layout{Members: 2}
	mem := make([]uint64, l.Words())
	table, s := New(l, 0, mem), NewSnapshot(l)
	row := mem[l.RowWords():]
	var stop atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		for v := uint64(1); !stop.Load(); v++ {
			for i := range row {
				if c := Column(i); c != l.Wedged() && c != l.Echo(0) && c != l.Received(0) &&
					c != l.Forwarded(0) {
					atomic.StoreUint64(&row[i], v)
				}
			}
		}
	})
	torn := 0
	for range 200_000 {
		if err := table.Snapshot(s); err != nil {
			t.Fatal(err)
		}
		prev := uint64(1<<63 - 1)
		for i := range row {
			c := Column(i)
			if c == l.Wedged() || c == l.Echo(0) || c == l.Received(0) || c == l.Forwarded(0) {
				continue
			}
			if v := s.Get(1, c); v > prev {
				t.Fatalf("S3: word %d is %d, a lower one is %d", i, v, prev)
			} else if v < prev && i > 0 {
				torn++
				prev = v
			} else {
				prev = v
			}
		}
	}
	stop.Store(true)
	wg.Wait()
	t.Logf("observed %d tears between adjacent words", torn)
}

// S1, S2: local words cannot decrease, and only an increase marks the table dirty.
func TestSetters(t *testing.T) {
	l := Layout{Members: 70}
	table := New(l, 66, make([]uint64, l.Words()))
	if table.Dirty() || table.RowOffset() != 66*l.RowWords()*8 || table.Self() != 66 || table.Layout() != l {
		t.Fatal("wrong initial state")
	}
	table.Set(l.Sent(), 0)
	if table.Dirty() {
		t.Error("Set of an unchanged value marked the table dirty")
	}
	if !table.SetQuiet(l.Sent(), 5) || table.SetQuiet(l.Sent(), 5) || table.Dirty() {
		t.Error("SetQuiet returned the wrong result or marked the table dirty")
	}
	table.Touch()
	if !table.Dirty() || table.Row()[l.Sent()] != 5 || table.Get(l.Sent()) != 5 {
		t.Error("want a dirty table with the new value after Touch")
	}
	table.Pushed()
	s := NewSnapshot(l)
	if err := table.Snapshot(s); err != nil || s.Changed() {
		t.Errorf("%v, changed %v", err, s.Changed())
	}
	mustPanic(t, "S2", func() { table.Set(l.Sent(), 4) })
	mustPanic(t, "S1", func() { l.Received(70) })
	mustPanic(t, "S1", func() { l.Echo(-1) })
	mustPanic(t, "S5", func() { New(l, 66, table.mem) })
	mustPanic(t, "S5", func() { New(l, 0, make([]uint64, 8)) })
}

func mustPanic(t *testing.T, number string, fn func()) {
	t.Helper()
	defer func() {
		t.Helper()
		if p := fmt.Sprint(recover()); len(p) < 7 || p[5:7] != number {
			t.Errorf("panic %q, want %s", p, number)
		}
	}()
	fn()
}

// S4, S6: an invalid row is rejected entirely and permanently. Other rows are still copied.
func TestInvalidRow(t *testing.T) {
	l := Layout{Members: 3}
	cases := []struct {
		name string
		bad  func(row []uint64)
	}{
		{"decrease", func(row []uint64) { row[l.Sent()] = 4 }},
		{"huge", func(row []uint64) { row[l.Frontier()] = 1 << 63 }},
		{"echo of unsent heartbeat", func(row []uint64) { row[l.Echo(0)] = 1 }},
		{"wedged", func(row []uint64) { row[l.Wedged()] = 2 }},
		{"slots", func(row []uint64) { row[l.Sent()] = MaxSlots + 1 }},
		{"received out of range", func(row []uint64) { row[l.Received(2)] = MaxSlots + 1 }},
		{"received more than sent", func(row []uint64) { row[l.Received(0)] = 8 }},
		{"forwarded out of range", func(row []uint64) { row[l.Forwarded(2)] = MaxSlots + 1 }},
		{"forwarded more than sent", func(row []uint64) { row[l.Forwarded(0)] = 8 }},
		{"received own unsent slots", func(row []uint64) { row[l.Received(1)] = 7 }},
		{"persisted", func(row []uint64) { row[l.Persisted()] = 10 }},
		{"wants", func(row []uint64) { row[l.WantPersisted()] = ids.MaxSeq + 1 }},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			mem := make([]uint64, l.Words())
			table, s := New(l, 0, mem), NewSnapshot(l)
			table.Set(l.Sent(), 7)
			row := mem[l.RowWords() : 2*l.RowWords()]
			row[l.Sent()], row[l.Delivered()] = 6, 9
			if err := table.Snapshot(s); err != nil || !s.Changed() {
				t.Fatalf("valid row rejected: %v", err)
			}
			good := append([]uint64(nil), row...)
			c.bad(row)
			mem[2*l.RowWords()] = 64
			var bad *RowError
			if err := table.Snapshot(s); !errors.As(err, &bad) || bad.Rank != 1 || !errors.Is(err, errs.Corrupt) {
				t.Fatalf("S6: got %v", err)
			}
			copy(row, good)
			row[l.Heartbeat()] = 1
			if err := table.Snapshot(s); err != nil {
				t.Fatalf("S6: reported twice: %v", err)
			}
			for i := range good {
				if s.Get(1, Column(i)) != good[i] {
					t.Errorf("S6: word %d is %d", i, s.Get(1, Column(i)))
				}
			}
			if s.Get(2, 0) != 64 {
				t.Error("the row after the invalid one was not copied")
			}
		})
	}
}

// A wedged member's send and receive counters are final (S3), but it may still log and persist. Two
// invalid rows are reported by successive calls (S6). A frozen row does not change.
func TestWedgedAndFrozen(t *testing.T) {
	l := Layout{Members: 3}
	for _, c := range []Column{l.Tail(), l.Sent(), l.Received(2), l.Forwarded(2), l.Frontier()} {
		mem := make([]uint64, l.Words())
		table, s := New(l, 2, mem), NewSnapshot(l)
		table.Set(l.Sent(), 5)
		row0, row1 := mem[:l.RowWords()], mem[l.RowWords():2*l.RowWords()]
		for _, row := range [][]uint64{row0, row1} {
			row[l.Wedged()], row[l.Delivered()] = 1, 5
		}
		if err := table.Snapshot(s); err != nil {
			t.Fatal(err)
		}
		row1[l.Delivered()], row1[l.Persisted()] = 7, 6
		if err := table.Snapshot(s); err != nil || s.Get(1, l.Persisted()) != 6 {
			t.Fatalf("persisting in a wedged view: %v", err)
		}
		row0[c], row1[c] = 1, 2
		for _, want := range []ids.Rank{0, 1} {
			var bad *RowError
			if err := table.Snapshot(s); !errors.As(err, &bad) || bad.Rank != want {
				t.Errorf("word %d: got %v, want a RowError for member %d", c, err, want)
			}
		}
	}
	mem := make([]uint64, l.Words())
	table, s := New(l, 2, mem), NewSnapshot(l)
	table.frozen[0] = true
	mem[0], mem[l.RowWords()] = 64, 128
	if err := table.Snapshot(s); err != nil || s.Get(0, 0) != 0 || s.Get(1, 0) != 128 {
		t.Errorf("frozen: %v, %d, %d", err, s.Get(0, 0), s.Get(1, 0))
	}
}

// S6: for any row, Validate returns nil or errs.Corrupt, and never accepts a decrease.
func FuzzValidate(f *testing.F) {
	l := Layout{Members: 3}
	f.Add(uint64(1), uint64(2), []byte{1, 2, 3})
	f.Fuzz(func(t *testing.T, seed, seed2 uint64, b []byte) {
		rng := rand.New(rand.NewPCG(seed, seed2))
		prev, cur, own := make([]uint64, l.RowWords()), make([]uint64, l.RowWords()), make([]uint64, l.RowWords())
		for i := range prev {
			own[i] = rng.Uint64() >> (1 + rng.IntN(63))
			prev[i] = rng.Uint64() >> rng.IntN(64)
			cur[i] = prev[i]
			if i < len(b) {
				cur[i] += uint64(b[i])
			}
		}
		switch err := l.Validate(0, 1, prev, cur, own); {
		case err != nil && !errors.Is(err, errs.Corrupt):
			t.Fatalf("got %v, want errs.Corrupt", err)
		case err == nil:
			for i := range cur {
				if cur[i] < prev[i] || cur[i] > MaxWord {
					t.Fatalf("S6: word %d from %d to %d accepted", i, prev[i], cur[i])
				}
			}
		}
	})
}

func TestSnapshotAllocatesNothing(t *testing.T) {
	l := Layout{Members: 5}
	mem := make([]uint64, l.Words())
	table, s := New(l, 0, mem), NewSnapshot(l)
	if n := testing.AllocsPerRun(100, func() {
		mem[l.RowWords()+int(l.Heartbeat())]++
		table.Set(l.Heartbeat(), table.Get(l.Heartbeat())+1)
		if err := table.Snapshot(s); err != nil {
			t.Fatal(err)
		}
		table.Pushed()
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func BenchmarkSnapshot(b *testing.B) {
	for _, n := range []int{3, 5, 16} {
		b.Run(fmt.Sprintf("n=%d", n), func(b *testing.B) {
			l := Layout{Members: n}
			mem := make([]uint64, l.Words())
			table, s := New(l, 0, mem), NewSnapshot(l)
			for b.Loop() {
				mem[l.RowWords()+int(l.Heartbeat())]++
				if err := table.Snapshot(s); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
