package archive

import (
	"context"
	"errors"
	"slices"

	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/archive/store"
)

// damagedPack is an entry of a history whose object is missing or unusable.
type damagedPack struct {
	*archivepb.HistoryPack
	cause error
	loss  Loss
}

// checkHistories checks the history packs that serve clients or points, and finds what their damage costs.
func (v *verifier) checkHistories(ctx context.Context) error {
	damaged, err := v.findDamagedHistory(ctx)
	if err != nil || len(damaged) == 0 {
		return err
	}
	err = v.walkReadablePoints(ctx, func(c *Catalog) {
		number := c.newestPoint()
		for _, p := range damaged {
			at := c.Position(p.loss.ID)
			isValid := p.FirstPoint <= number && (p.EndPoint == 0 || number < p.EndPoint)
			if isValid && max(p.First, StartOf(at)) < min(p.End, at.GetStart()) {
				p.loss.Points = joinPointRanges(append(p.loss.Points, PointRange{number, number}))
			}
		}
	})
	if err != nil {
		return err
	}
	for _, p := range damaged {
		if p.EndPoint != 0 && len(p.loss.Points) == 0 {
			continue // the pack is released, and no point needs it
		}
		_ = v.addDamage(p.Name, p.cause) // the cause is damage, so there is no error
		v.report.Unrestorable = append(v.report.Unrestorable, p.loss.Points...)
		v.report.Losses = append(v.report.Losses, p.loss)
	}
	return v.nameLosses(ctx)
}

func (v *verifier) findDamagedHistory(ctx context.Context) (damaged []*damagedPack, _ error) {
	for _, id := range sortedIDs(v.histories) {
		h := v.histories[id]
		for i, p := range slices.Concat(h.Current, h.Retired) {
			if i >= len(h.Current) && p.FirstPoint >= p.EndPoint {
				continue // a repair has replaced it
			}
			v.report.Packs++
			v.report.Bytes += p.Bytes
			if err := v.checkHistoryPack(ctx, p); IsDamage(err) {
				loss := Loss{ID: id, Range: Range{p.First, p.End}, IsHistory: true}
				damaged = append(damaged, &damagedPack{HistoryPack: p, cause: err, loss: loss})
			} else if err != nil {
				return nil, err
			}
		}
	}
	return damaged, nil
}

func (v *verifier) checkHistoryPack(ctx context.Context, p *archivepb.HistoryPack) error {
	isSuspect := v.listed[p.Name] < p.Size || v.isOffline(p.Name)
	if !isSuspect && (!v.isSelected(p.Name) || v.intact[p.Name]) {
		return nil
	}
	err := CheckHistoryPack(ctx, v.Store, p)
	if isOwnCheck := v.intact != nil; isOwnCheck && errors.Is(err, store.ErrKey) {
		return nil // the node reports the missing key
	} else if isOwnCheck && err == nil && p.Bytes == p.RowsPosition {
		v.intact[p.Name] = true
	}
	return err
}
