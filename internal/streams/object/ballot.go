package object

import (
	"slices"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/hlc"
	"dfs/internal/streams"
)

// memberInfo is the streams.Member.Info of a replica. Each change of it is a view in the shard's
// stream, so all replicas see the requests for a check and the reports at the same positions.
type memberInfo struct {
	release uint64        // Type.Release
	asks    hlc.Timestamp // a new value other than 0 begins a check at its view
	checked hlc.Timestamp // the view whose state has the digest
	digest  uint64        // 0 if the replica has none
	source  source
	since   uint64 // for fromReplies: the version of the first update that the digest covers
}

// A source is what a digest was taken from.
type source uint64

const (
	fromLive     source = iota
	fromCopy            // which descends from a snapshot, and so may lack a fault or have that of another
	fromReplies         // which may differ although the states do not
	fromSnapshot        // of the live state; equal states may have different ones
)

func (i memberInfo) encode() []byte {
	return codec.AppendUvarints(nil, i.release, uint64(i.asks), uint64(i.checked), i.digest, uint64(i.source), i.since)
}

// infoOf returns the information of a member. What is missing or malformed is zero.
func infoOf(members streams.Members, id streams.MemberID) memberInfo {
	var d codec.Decoder
	if i := members.Index(id); i >= 0 {
		d = codec.NewDecoder(members[i].Info)
	}
	return memberInfo{
		d.Uvarint(), hlc.Timestamp(d.Uvarint()), hlc.Timestamp(d.Uvarint()),
		d.Uvarint(), source(d.Uvarint()), d.Uvarint(),
	}
}

// newest returns those of ids that run the latest release among them. Only they are sure to have
// all fields of the state (OB11).
func newest(members streams.Members, ids []streams.MemberID) (latest []streams.MemberID) {
	var release uint64
	for _, id := range ids {
		switch r := infoOf(members, id).release; {
		case r > release:
			release = r
			latest = []streams.MemberID{id}
		case r == release:
			latest = append(latest, id)
		}
	}
	return latest
}

// A ballot is a check in progress. The zero value is none.
type ballot struct {
	at       hlc.Timestamp      // of the view that has begun it
	voters   []streams.MemberID // the members that have been ready since then
	repeated bool               // the digests have differed, and all voters now take theirs from the live state
}

// needsLive reports whether a voter must take its digest from the live state, however long that takes.
// In an ordinary check one does, so each live state is compared sooner or later while the others serve.
func (b *ballot) needsLive(id streams.MemberID) bool {
	return b.repeated || len(b.voters) > 1 && b.voters[mix(uint64(b.at))%uint64(len(b.voters))] == id
}

// A verdict is the outcome of a check (OB10).
type verdict struct {
	winners, losers []streams.MemberID // in the order in which they joined
	at              hlc.Timestamp      // of the ballot
	repeated        bool
	unproven        bool // the losers may have the winners' state, and keep their own
}

func (v verdict) hasMajority() bool { return len(v.winners) > len(v.losers) }

// observe takes the next view, and the members before it. It reports whether the view begins a
// check, and returns the verdict if it ends one.
func (b *ballot) observe(before streams.Members, view *streams.Entry) (begins bool, _ verdict) {
	ready := view.Members.Ready()
	for _, id := range ready {
		if asks := infoOf(view.Members, id).asks; asks != 0 && asks != infoOf(before, id).asks {
			*b = ballot{at: view.Time, voters: ready}
			return true, verdict{}
		}
	}
	b.voters = slices.DeleteFunc(b.voters, func(id streams.MemberID) bool { return !slices.Contains(ready, id) })
	owesDigest := func(id streams.MemberID) bool { return infoOf(view.Members, id).checked != b.at }
	if slices.ContainsFunc(b.voters, owesDigest) {
		return false, verdict{}
	}
	reported := slices.DeleteFunc(slices.Clone(b.voters), func(id streams.MemberID) bool {
		return infoOf(view.Members, id).digest == 0
	})
	if !b.repeated && inDoubt(view.Members, reported) {
		b.at = view.Time
		b.repeated = true
		return true, verdict{}
	}
	v := tally(view.Members, reported)
	v.at = b.at
	v.repeated = b.repeated
	*b = ballot{}
	return false, v
}

// inDoubt reports whether two digests differ that are not both of live states. Replies count only if
// they are to the same updates, and from the same release.
func inDoubt(members streams.Members, voters []streams.MemberID) bool {
	var infos []memberInfo
	for _, id := range voters {
		infos = append(infos, infoOf(members, id))
	}
	differ := slices.ContainsFunc(infos, func(a memberInfo) bool {
		return slices.ContainsFunc(infos, func(b memberInfo) bool {
			anyReplies := a.source == fromReplies || b.source == fromReplies
			alike := a.source == b.source && a.since == b.since && a.release == b.release
			return a.digest != b.digest && (!anyReplies || alike)
		})
	})
	return differ && slices.ContainsFunc(infos, func(i memberInfo) bool { return i.source != fromLive })
}

// tally picks the digest that most members have reported, whatever their release. Among equals it
// prefers that of the member which has joined first. Snapshots prove a divergence only if most of one
// release are equal, and replies never do.
func tally(members streams.Members, voters []streams.MemberID) (v verdict) {
	digest := func(id streams.MemberID) uint64 { return infoOf(members, id).digest }
	isFrom := func(s source) func(streams.MemberID) bool {
		return func(id streams.MemberID) bool { return infoOf(members, id).source == s }
	}
	voters = slices.DeleteFunc(voters, isFrom(fromReplies))
	opaque := slices.ContainsFunc(voters, isFrom(fromSnapshot))
	if opaque {
		voters = newest(members, voters)
	}
	votes := map[uint64]int{}
	for _, id := range voters {
		votes[digest(id)]++
	}
	var best uint64
	for _, id := range voters {
		if votes[digest(id)] > votes[best] {
			best = digest(id)
		}
	}
	for _, id := range voters {
		if digest(id) == best {
			v.winners = append(v.winners, id)
		} else {
			v.losers = append(v.losers, id)
		}
	}
	v.unproven = opaque && !v.hasMajority()
	return v
}
