package sst

import (
	"fmt"

	"dfs/internal/leaf/ids"
)

// Column is the index of a word within a row.
type Column int

// Layout computes column indexes. They depend only on its fields, so members that agree on the view
// agree on the table. In the method comments, the owner is the member that writes the row. Methods
// panic if a group or rank is out of range.
type Layout struct {
	Members int // number of members in the view, at least 1
	Groups  int // number of total orders in the view
}

const (
	lineWords = 8 // words in a cache line
	perGroup  = 8 // columns per group, excluding Received and Forwarded
	fixed     = 7 // columns per row, excluding groups and Echo
)

func (l Layout) groupWords() int { return perGroup + 2*l.Members }

func (l Layout) group(g ids.Group) Column {
	if int(g) >= l.Groups {
		panic(fmt.Sprintf("sst: S1: group %d of %d", g, l.Groups))
	}
	return Column(int(g) * l.groupWords())
}

// Tail is the number of bytes that the owner has published in its ring of group g.
func (l Layout) Tail(g ids.Group) Column { return l.group(g) }

// Sent is the number of slots that the owner has used in group g. It guards Tail.
func (l Layout) Sent(g ids.Group) Column { return l.group(g) + 1 }

// Received is the number of slots that the owner has received from sender in group g.
func (l Layout) Received(g ids.Group, sender ids.Rank) Column {
	if sender < 0 || int(sender) >= l.Members {
		panic(fmt.Sprintf("sst: S1: member %d of %d", sender, l.Members))
	}
	return l.group(g) + 2 + Column(sender)
}

// Forwarded is the number of sender's slots in group g for which the owner has relayed its share of
// the data.
func (l Layout) Forwarded(g ids.Group, sender ids.Rank) Column {
	return l.Received(g, sender) + Column(l.Members)
}

// Delivered is the position in the order of group g below which the owner has delivered and logged
// every message.
func (l Layout) Delivered(g ids.Group) Column { return l.group(g) + 2 + 2*Column(l.Members) }

// Persisted is the sequence number of the last message of group g that is durable at the owner.
func (l Layout) Persisted(g ids.Group) Column { return l.Delivered(g) + 1 }

// Frontier is the owner's promise that its messages in group g past Sent will have later timestamps
// than this.
func (l Layout) Frontier(g ids.Group) Column { return l.Delivered(g) + 2 }

// WantPersisted is the sequence number in group g that the owner wants all members to persist.
func (l Layout) WantPersisted(g ids.Group) Column { return l.Delivered(g) + 3 }

// WantFrontier is the timestamp that the owner wants every member's Frontier in group g to reach.
func (l Layout) WantFrontier(g ids.Group) Column { return l.Delivered(g) + 4 }

// WantDelivered is the position in group g up to which the owner wants delivery without delay.
func (l Layout) WantDelivered(g ids.Group) Column { return l.Delivered(g) + 5 }

// Echo is the latest Heartbeat that the owner has seen from the given member. It proves that the
// owner had not wedged when it saw that heartbeat, and so renews the member's read lease.
func (l Layout) Echo(of ids.Rank) Column {
	if of < 0 || int(of) >= l.Members {
		panic(fmt.Sprintf("sst: S1: member %d of %d", of, l.Members))
	}
	return Column(l.Groups*l.groupWords()) + Column(of)
}

// DiskFull is odd while the owner has no disk space for new data. It is a counter because words
// cannot decrease (S2).
func (l Layout) DiskFull() Column { return Column(l.Groups*l.groupWords() + l.Members) }

// Backfilled is 1 once the owner durably stores all data that the view's target placement assigns
// to it.
func (l Layout) Backfilled() Column { return l.DiskFull() + 1 }

// CatchUpBytes is the number of log bytes that the owner has served to nodes catching up with the
// view.
func (l Layout) CatchUpBytes() Column { return l.Backfilled() + 1 }

// Wedged is 1 once the owner has stopped sending and receiving in this view. It guards the Received
// and Frontier columns of all groups, which are then final.
func (l Layout) Wedged() Column { return l.CatchUpBytes() + 1 }

// WantEcho is the Heartbeat value that the owner wants its peers to echo immediately.
func (l Layout) WantEcho() Column { return l.Wedged() + 1 }

// Heartbeat increases while the owner is running. It guards the entire row.
func (l Layout) Heartbeat() Column { return l.WantEcho() + 1 }

// RowWords returns the length of a row in words, rounded up to whole cache lines.
func (l Layout) RowWords() int {
	used := l.Groups*l.groupWords() + l.Members + fixed
	return (used + lineWords - 1) / lineWords * lineWords
}

// Words returns the length of the table in words.
func (l Layout) Words() int { return l.Members * l.RowWords() }
