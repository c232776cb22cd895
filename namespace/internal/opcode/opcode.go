package opcode

import (
	"errors"
	"fmt"

	"dfs/internal/leaf/tagged"
)

// A Code is the first byte of an encoded operation. Logs store the values, so they must not change.
type Code byte

// The operations of package namespace.
const (
	Init        Code = 1
	Create      Code = 2
	Tmpfile     Code = 3
	Link        Code = 4
	Unlink      Code = 5
	Rmdir       Code = 6
	Rename      Code = 7
	SetAttr     Code = 8
	SetXattr    Code = 9
	RemoveXattr Code = 10
	Touch       Code = 11
	Waive       Code = 12
	Reap        Code = 13
	Dropped     Code = 14
	Announce    Code = 21
	SetFlags    Code = 26
	SetQuota    Code = 27
	Inherit     Code = 28
	Inherited   Code = 29
	Lease       Code = 56
	Intend      Code = 57
	Return      Code = 58
	EndHolding  Code = 59
	Acquire     Code = 60
	Batch       Code = 61
	Share       Code = 62
	SetExcluded Code = 63
)

// The operations of package locks.
const (
	SetLock     Code = 15
	Unlock      Code = 16
	TestLock    Code = 17
	CancelLock  Code = 18
	ReleaseNode Code = 19
	LockNote    Code = 20
)

// The operations of package retain.
const (
	SetPolicy      Code = 22
	Thin           Code = 23
	Snapshot       Code = 24
	RemoveSnapshot Code = 25
	RenameSnapshot Code = 31
	SetBudget      Code = 34
	Trim           Code = 35
	Refuse         Code = 36
	SetKeep        Code = 44
	Expire         Code = 45
	Purge          Code = 50
	ReportErasure  Code = 51
	Missed         Code = 52
	SetPins        Code = 53
	SetScope       Code = 54
	DropScope      Code = 55
)

// Of returns the opcode of an encoded operation, or 0 if op is empty.
func Of(op []byte) Code {
	if len(op) == 0 {
		return 0
	}
	return Code(op[0])
}

// The errors of decoders, apart from those of package tagged.
var (
	ErrUnknown   = fmt.Errorf("the opcode is %w", tagged.ErrUnknown)
	ErrMalformed = errors.New("a field is missing, surplus or out of range")
)

// Encode returns the encoding of a rare operation.
func Encode(c Code, op any) []byte { return tagged.Append([]byte{byte(c)}, op) }

// Decode parses the output of Encode. inRange checks the limits of the fields, because a client can
// send any bytes. It is nil for an operation whose fields may have any value.
func Decode[T any](encoded []byte, inRange func(T) bool) (T, error) {
	op, err := tagged.Unmarshal[T](encoded[1:])
	if err == nil && inRange != nil && !inRange(op) {
		err = ErrMalformed
	}
	return op, err
}
