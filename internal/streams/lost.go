package streams

import (
	"encoding/binary"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// A data shard that has lost changes cannot tell which streams it has forgotten, because nothing
// outside it has their names. So every stream that it lacks counts as lost, until that is deleted.

var lossKey = []byte{keyPrefix, 0} // no name is empty

// DeclareLoss records that a data shard may have had streams, before the time at, of which it has no
// record (ST7).
func DeclareLoss(w index.Writer, at hlc.Timestamp) { putTime(w, lossKey, at) }

// lostAt returns the time of the loss that a missing stream may be part of, or 0.
func lostAt(r index.Reader, id ID) hlc.Timestamp {
	if at := getTime(r, lossKey); at != 0 && getTime(r, id.key(tableDeleted)) < at {
		return at
	}
	return 0
}

// LostError returns the error, of kind errs.Lost, for a stream that may have been lost.
func LostError(id ID) error {
	return errs.New(errs.Lost, "the data of %q, if it had any, was given up with the replicas that stored it; "+
		"delete it to start it empty", id.Name)
}

func putTime(w index.Writer, key []byte, t hlc.Timestamp) {
	w.PutUnversioned(key, binary.AppendUvarint(nil, uint64(t)))
}

func getTime(r index.Reader, key []byte) hlc.Timestamp {
	value, _ := r.Get(key)
	t, _ := binary.Uvarint(value)
	return hlc.Timestamp(t)
}
