// Package copies runs random histories around `topic copy` and `topic restore` in virtual time. After each exit code 0,
// it checks the stated result of the command against a ledger of what producers wrote and consumers received.
package copies
