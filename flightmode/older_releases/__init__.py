"""Code that serves only older releases.  A piece can go when nobody upgrades from its release any more.

The releases, oldest first: 0.1.0 (eba9a44, 67b7881a), e7cd0cbe, 0.2.0 (bbedf61a, 49d32193), 340ce633, 29227828,
0.3.0 (efdf1e11), ce759504.  Each line names a piece, and the last release that needs it.

    older_releases/refused_settings.py                      ce759504
    older_releases/infer_abilities.py                       340ce633

These can't be here, because a lower layer imports them:

    decide/only_copy.py: report_marked_data                 29227828
    model/cluster/old_sentences.py                          0.2.0, and its stored records

These import a higher layer:

    provision/checks/tuning_conflicts.py                    ce759504
    parts/app/operations/unexpanded_secrets.py              ce759504

An optional field of a record, and a branch on an `Ability`, stay with the code that uses them.
"""
