"""Multidimensional arrays, compared with numpy."""
