package interpose

import (
	"bytes"
	"context"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

// mariadbAccount exists only until the adapter has logged in, and so appears in no dump. No client
// comes from its address.
const mariadbAccount = "'" + internalUser + "'@'127.0.0.1'"

// mariadbPassword passes the server's usual checks of strength.
func mariadbPassword(cfg *Config) string { return "Dfs-" + cfg.password() }

// mariadbSession prepares the adapter's session, which must neither wait for clients nor time out.
const mariadbSession = `SET SESSION sql_log_bin = 0, sql_log_off = 1, sql_mode = '', autocommit = 1,
	long_query_time = 31536000, wait_timeout = 31536000, max_statement_time = 0, lock_wait_timeout = 0,
	innodb_lock_wait_timeout = 0, tx_isolation = 'READ-UNCOMMITTED'`

// mariadbDigest returns the definition and a checksum of every table, and so also the accounts,
// routines and events. It leaves out the tables that a client has locked.
const mariadbDigest = `BEGIN NOT ATOMIC
	DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END;
	FOR t IN (
		SELECT CONCAT(q, REPLACE(table_schema, q, CONCAT(q, q)), q, '.', q, REPLACE(table_name, q, CONCAT(q, q)), q) AS name
		FROM information_schema.tables, (SELECT CHAR(96 USING utf8mb4) AS q) AS quote
		WHERE table_schema NOT IN ('information_schema', 'performance_schema', 'sys') ORDER BY BINARY name
	) DO
		EXECUTE IMMEDIATE CONCAT('SHOW CREATE TABLE ', t.name);
		EXECUTE IMMEDIATE CONCAT('CHECKSUM TABLE ', t.name, ' EXTENDED');
	END FOR;
	SELECT trigger_schema, trigger_name, event_object_table, action_statement FROM information_schema.triggers
	WHERE trigger_schema <> 'sys' ORDER BY 1, 2;
END`

// endMark is the result of the query that follows mariadbDigest.
const endMark = "the digest of dfs replicate ends here"

const (
	// digestSteps is how long Digest lets the server work before it leaves that to the background.
	digestSteps = 4
	// digestRest is the time from a digest in the background to the next, in multiples of its duration.
	digestRest = 20
)

// A mariadbAdapter keeps a session open, in which it computes digests. A clone would not do for that,
// because the data is in files that the server goes on changing. The session gets time slices like
// any other, so the server answers its clients while it reads a large table.
type mariadbAdapter struct {
	Open bool     // the session is logged in
	Tail []byte   // the end of its output
	Sum  [32]byte // of its output in the current digest
	Last [32]byte // the last complete digest

	Began     int64 // the time at which the current digest began; 0 if there is none
	NotBefore int64
}

func (k *mariadbAdapter) observe(*Batch) {}

func (k *mariadbAdapter) receive(out Output) {
	k.Open = k.Open && !out.Closed
	k.Sum = sha256.Sum256(slices.Concat(k.Sum[:], out.Data))
	k.Tail = append(k.Tail, out.Data...)
	k.Tail = k.Tail[max(0, len(k.Tail)-512):]
}

// packet frames a payload. See "Client/Server Protocol" in MariaDB's documentation.
func packet(sequence byte, payload string) []byte {
	return append(binary.LittleEndian.AppendUint32(nil, uint32(len(payload))|uint32(sequence)<<24), payload...)
}

func query(text string) []byte { return packet(0, "\x03"+text) }

// ask sends input, and lets the server work on it for so many steps at most.
func (k *mariadbAdapter) ask(s *Server, time int64, input []byte, steps int) error {
	var b Batch
	b.Step(time, internalCalls)
	if input == nil {
		b.Open(internalConn, internalCredit)
	}
	b.Data(internalConn, input)
	k.Tail = nil
	err := s.run(&b)
	for ; err == nil && s.nextTimer == 0 && steps > 1; steps-- {
		err = s.tick(time)
	}
	return err
}

// load logs in and removes the account. The session keeps its privileges.
func (k *mariadbAdapter) load(s *Server) error {
	const steps = 1000
	os.Remove(filepath.Join(s.cfg.Dir, mariadbInit))
	if err := k.ask(s, s.cfg.Time, nil, steps); err != nil {
		return err
	}
	if err := k.ask(s, s.cfg.Time, loginPacket(k.Tail, mariadbPassword(&s.cfg)), steps); err != nil {
		return err
	}
	k.Open = len(k.Tail) > 4 && k.Tail[4] == 0 // OK
	return k.ask(s, s.cfg.Time, append(query(mariadbSession), query("DROP USER "+mariadbAccount)...), steps)
}

// loginPacket answers the server's greeting by the method mysql_native_password.
func loginPacket(greeting []byte, password string) []byte {
	var challenge []byte
	if _, rest, _ := bytes.Cut(greeting[min(5, len(greeting)):], []byte{0}); len(rest) >= 43 { // after the version
		challenge = slices.Concat(rest[4:12], rest[31:43])
	}
	once := sha1.Sum([]byte(password))
	twice := sha1.Sum(once[:])
	answer := sha1.Sum(append(challenge, twice[:]...))
	subtle.XORBytes(answer[:], answer[:], once[:])
	const capabilities = "\x00\x82\x02\x00" // PROTOCOL_41, SECURE_CONNECTION and MULTI_RESULTS
	const maxPacket, utf8mb4 = "\x00\x00\x00\x01", "\x2d"
	return packet(1, fmt.Sprintf("%s%s%s%s%s\x00\x14%s", capabilities, maxPacket, utf8mb4, make([]byte, 23), internalUser, answer))
}

// digest returns the last digest that is complete, which for a small database is the one that it
// begins. Every copy completes each in the same step, so they report the same one.
func (k *mariadbAdapter) digest(s *Server, time int64) PendingDigest {
	k.collect(time)
	if k.Open && k.Began == 0 && time >= k.NotBefore {
		k.Began, k.Sum = time, [32]byte{}
		mark := query(fmt.Sprintf("SELECT x'%x' AS mark", endMark))
		k.ask(s, time, append(query(mariadbDigest), mark...), digestSteps) // the caller looks at s.err
		k.collect(time)
	}
	last, open := k.Last, k.Open
	return func(context.Context) ([32]byte, error) {
		if !open {
			return [32]byte{}, fmt.Errorf("%w: the session of %s has been refused or killed", ErrBusy, internalUser)
		}
		return last, nil
	}
}

func (k *mariadbAdapter) collect(time int64) {
	if k.Began != 0 && bytes.Contains(k.Tail, []byte(endMark)) {
		k.Last, k.Began, k.NotBefore = k.Sum, 0, time+digestRest*(time-k.Began)
	}
}
