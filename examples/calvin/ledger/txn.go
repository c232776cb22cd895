package ledger

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// An Account is the key of a balance. All accounts exist, and begin with a balance of 0.
type Account uint16

const (
	accounts    = 1 << 16
	maxAccounts = 255 // in one transaction
	overdraft   = 100 // how far a payer may go into debt without guarantors
)

// A Txn pays Amount from the account Writes[0] to each of the other accounts in Writes. It aborts
// unless the payer's balance, its overdraft and the balances of the guarantors in Reads together
// cover the payments, so its outcome depends on its place in the order.
//
// Writes must not be empty. A Txn names at most 255 accounts, and none twice.
type Txn struct {
	Reads  []Account
	Writes []Account
	Amount uint16
}

// run executes t and reports whether it committed. It touches only the accounts that t declares.
func (t *Txn) run(balances *[accounts]int64) bool {
	payer := t.Writes[0]
	payees := t.Writes[1:]
	total := int64(t.Amount) * int64(len(payees))
	cover := balances[payer] + overdraft
	for _, guarantor := range t.Reads {
		cover += balances[guarantor]
	}
	if cover < total {
		return false
	}
	balances[payer] -= total
	for _, payee := range payees {
		balances[payee] += int64(t.Amount)
	}
	return true
}

// A Batch is the unit that a Sequencer orders.
type Batch []Txn

// check fails unless every transaction follows the rules of Txn.
func (b Batch) check() error {
	var buffer [maxAccounts]Account
	for i, t := range b {
		all := append(append(buffer[:0], t.Writes...), t.Reads...)
		if len(t.Writes) == 0 || len(all) > maxAccounts {
			return fmt.Errorf("transaction %d must name a payer, and at most %d accounts", i, maxAccounts)
		}
		for j, a := range all {
			if slices.Contains(all[:j], a) {
				return fmt.Errorf("transaction %d names account %d twice", i, a)
			}
		}
	}
	return nil
}

// MarshalBinary encodes each transaction as the lengths of Reads and Writes, one byte each, then
// Amount and the accounts, two little-endian bytes each. It fails if a transaction is invalid.
func (b Batch) MarshalBinary() ([]byte, error) {
	if err := b.check(); err != nil {
		return nil, err
	}
	data := make([]byte, 0, 16*len(b))
	for _, t := range b {
		data = append(data, byte(len(t.Reads)), byte(len(t.Writes)))
		data = binary.LittleEndian.AppendUint16(data, t.Amount)
		for _, set := range [...][]Account{t.Reads, t.Writes} {
			for _, a := range set {
				data = binary.LittleEndian.AppendUint16(data, uint16(a))
			}
		}
	}
	return data, nil
}

// UnmarshalBinary decodes what MarshalBinary returned. It fails if data ends within a transaction.
func (b *Batch) UnmarshalBinary(data []byte) error {
	words := make([]Account, len(data)/2) // shared by all transactions
	for i := range words {
		words[i] = Account(binary.LittleEndian.Uint16(data[2*i:]))
	}
	*b = make(Batch, 0, len(words)/6)
	for len(data) > 0 {
		if len(data) < 4 || len(words) < 2+int(data[0])+int(data[1]) {
			return errors.New("the batch ends within a transaction")
		}
		mid := 2 + int(data[0])
		end := mid + int(data[1])
		*b = append(*b, Txn{Amount: uint16(words[1]), Reads: words[2:mid:mid], Writes: words[mid:end:end]})
		data = data[2*end:]
		words = words[end:]
	}
	return nil
}
