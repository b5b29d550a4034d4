"""Tests how the summary reads the records of a run."""

import tempfile
import unittest
from pathlib import Path

from summary import Timed, recorded


class Records(unittest.TestCase):
    def test_a_step_that_was_stopped_has_failed_without_times(self):
        with tempfile.TemporaryDirectory() as folder:
            steps = Path(folder, "steps.tsv")
            steps.write_text("links\t0\t4\t3\t1\nguides\t143\t\n")
            self.assertEqual(recorded(steps), [Timed("links", True, 4, 4), Timed("guides", False, 0, 0)])
