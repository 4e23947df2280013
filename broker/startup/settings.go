package startup

import (
	"fmt"

	"chronik.dev/chronik/broker/config"
)

// JudgeSettings returns the error with which a node exits, or else why it puts deletions on hold. Both may be empty.
// expiring names what a shorter retention would delete at once, or is empty.
func JudgeSettings(w config.Weakening, expiring string) (holdReason string, _ error) {
	switch v := Decide(Evidence{Drops: w.Drops, DeletesAtOnce: expiring != ""}); {
	case v.Has(OpenAccess):
		return "", w.Refuse()
	case v.Has(ShorterRetention):
		effects := w.Describe(config.Backup, config.Retention)
		return fmt.Sprintf("%s; that would delete %s at once", effects, expiring), nil
	case v.Has(DroppedBackup):
		return w.Describe(config.Backup), nil
	}
	return "", nil
}
