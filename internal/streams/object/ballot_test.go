package object

import (
	"fmt"
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
)

// OB10, OB11: the members report in turn, each still showing its digest of an earlier check.
func TestBallot(t *testing.T) {
	const leaves, repeats = 99, "the check is repeated"
	replies := [3]source{fromReplies, fromReplies, fromReplies}
	for _, c := range []struct {
		digests, releases [3]uint64
		sources           [3]source
		since             [3]uint64
		want              string // the nodes of the winners and of the losers
	}{
		{digests: [3]uint64{1, 1, 1}, want: "[1 2 3] []"},
		{digests: [3]uint64{2, 1, 1}, want: "[2 3] [1]"},
		{digests: [3]uint64{3, 2, 1}, want: "[1] [2 3]"},
		{digests: [3]uint64{0, 0, 1}, want: "[3] []"},
		{digests: [3]uint64{2, 1, leaves}, want: "[1] [2]"},
		{digests: [3]uint64{1, 1, 2}, releases: [3]uint64{0, 0, 1}, want: "[1 2] [3]"},
		{digests: [3]uint64{1, 1, 1}, sources: [3]source{1: fromCopy}, want: "[1 2 3] []"},
		{digests: [3]uint64{1, 2, 2}, sources: [3]source{1: fromCopy}, want: repeats},
		{digests: [3]uint64{1, 1, 2}, sources: replies, want: repeats},
		{digests: [3]uint64{1, 2, 3}, sources: replies, since: [3]uint64{5, 5, 6}, want: repeats},
		{digests: [3]uint64{1, 1, 2}, sources: replies, since: [3]uint64{5, 5, 6}, want: "[] []"},
		{digests: [3]uint64{1, 1, 2}, sources: replies, releases: [3]uint64{0, 0, 1}, want: "[] []"},
	} {
		var b ballot
		var members streams.Members
		for i := range ids.NodeID(3) {
			info := memberInfo{release: c.releases[i], checked: 1, digest: 7}
			id := streams.MemberID{Node: i + 1}
			members = append(members, streams.Member{ID: id, Ready: true, Info: info.encode()})
		}
		now := hlc.Timestamp(10)
		set := func(i int, info memberInfo) (bool, verdict) {
			before := members
			members, now, info.release = append(streams.Members{}, before...), now+1, c.releases[i]
			members[i].Info, members[i].Ready = info.encode(), info.digest != leaves
			return b.observe(before, &streams.Entry{Position: streams.Position{Time: now}, Members: members})
		}
		if begins, _ := set(0, memberInfo{asks: 5, checked: 1}); !begins {
			t.Fatal("no check has begun")
		}
		at := now
		for i, digest := range c.digests {
			begins, v := set(i, memberInfo{checked: at, digest: digest, source: c.sources[i], since: c.since[i]})
			got := fmt.Sprint(nodesOf(v.winners), nodesOf(v.losers))
			if begins {
				got = repeats
			}
			if want := map[bool]string{false: "[] []", true: c.want}[i == 2]; got != want {
				t.Errorf("%+v: report %d yields %s", c, i, got)
			}
		}
	}
}

func nodesOf(members []streams.MemberID) (nodes []int) {
	for _, m := range members {
		nodes = append(nodes, int(m.Node))
	}
	return nodes
}

func FuzzMemberInfo(f *testing.F) {
	f.Add(memberInfo{1, 2, 3, 4, fromCopy, 6}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		info := infoOf(streams.Members{{Info: b}}, streams.MemberID{})
		if again := infoOf(streams.Members{{Info: info.encode()}}, streams.MemberID{}); again != info {
			t.Fatalf("%+v becomes %+v", info, again)
		}
	})
}
