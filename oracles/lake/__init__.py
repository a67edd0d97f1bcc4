"""Cold partitions and Iceberg tables, judged by models and by other engines. Run it as `python -m lake`."""
