package sst

import (
	"fmt"

	"dfs/internal/leaf/ids"
)

// Column is the index of a word within a row.
type Column int

// Layout computes column indexes. They depend only on its fields, so members that agree on the view
// agree on the table. In the method comments, the owner is the member that writes the row. Methods
// panic if a rank is out of range.
type Layout struct {
	Members int // number of members in the view, at least 1
}

const (
	lineWords = 8  // words in a cache line
	perMember = 3  // columns for each member: Received, Forwarded and Echo
	fixed     = 13 // all other columns
)

// Tail is the number of bytes that the owner has published in its ring.
func (l Layout) Tail() Column { return 0 }

// Sent is the number of slots that the owner has used. It guards Tail.
func (l Layout) Sent() Column { return 1 }

// Received is the number of slots that the owner has received from sender.
func (l Layout) Received(sender ids.Rank) Column {
	if sender < 0 || int(sender) >= l.Members {
		panic(fmt.Sprintf("sst: S1: member %d of %d", sender, l.Members))
	}
	return 2 + Column(sender)
}

// Forwarded is the number of sender's slots for which the owner has relayed its share of
// the data.
func (l Layout) Forwarded(sender ids.Rank) Column {
	return l.Received(sender) + Column(l.Members)
}

// Delivered is the position in the order below which the owner has delivered and logged
// every message.
func (l Layout) Delivered() Column { return 2 + 2*Column(l.Members) }

// Persisted is the sequence number of the last message that is durable at the owner.
func (l Layout) Persisted() Column { return l.Delivered() + 1 }

// Frontier is the owner's promise that its messages past Sent will have later timestamps
// than this.
func (l Layout) Frontier() Column { return l.Delivered() + 2 }

// WantPersisted is the sequence number that the owner wants all members to persist.
func (l Layout) WantPersisted() Column { return l.Delivered() + 3 }

// WantFrontier is the timestamp that the owner wants every member's Frontier to reach.
func (l Layout) WantFrontier() Column { return l.Delivered() + 4 }

// WantDelivered is the position up to which the owner wants delivery without delay.
func (l Layout) WantDelivered() Column { return l.Delivered() + 5 }

// Echo is the latest Heartbeat that the owner has seen from the given member. It proves that the
// owner had not wedged when it saw that heartbeat, and so renews the member's read lease.
func (l Layout) Echo(of ids.Rank) Column {
	if of < 0 || int(of) >= l.Members {
		panic(fmt.Sprintf("sst: S1: member %d of %d", of, l.Members))
	}
	return l.WantDelivered() + 1 + Column(of)
}

// DiskFull is odd while the owner has no disk space for new data. It is a counter because words
// cannot decrease (S2).
func (l Layout) DiskFull() Column { return l.WantDelivered() + 1 + Column(l.Members) }

// CatchUpBytes is the number of log bytes that the owner has served to nodes catching up with the
// view.
func (l Layout) CatchUpBytes() Column { return l.DiskFull() + 1 }

// Wedged is 1 once the owner has stopped sending and receiving in this view. It guards the Received
// and Frontier columns, which are then final.
func (l Layout) Wedged() Column { return l.CatchUpBytes() + 1 }

// WantEcho is the Heartbeat value that the owner wants its peers to echo immediately.
func (l Layout) WantEcho() Column { return l.Wedged() + 1 }

// Heartbeat increases while the owner is running. It guards the entire row.
func (l Layout) Heartbeat() Column { return l.WantEcho() + 1 }

// RowWords returns the length of a row in words, rounded up to whole cache lines.
func (l Layout) RowWords() int {
	used := perMember*l.Members + fixed
	return (used + lineWords - 1) / lineWords * lineWords
}

// Words returns the length of the table in words.
func (l Layout) Words() int { return l.Members * l.RowWords() }
